#!/bin/sh
# dracut mounts a network file system as soon as the network is up, before any ticket.
case ${root:-} in
block:*) ;;
*)
	export netroot=
	die "tierce: root=${root:-} is not a block device, so it cannot wait for a ticket"
	;;
esac
