#!/bin/bash
# service.sh NAME PROGRAM...: runs a program in the cgroup of a service, as systemd would.
# The rig removes the cgroups that are named after the device of a machine's /run.
set -eu
if root=$(findmnt -fn -t cgroup2 -o TARGET); then
	cgroup=$root/tierce-services-$(stat -c %D /run)/$1.service
	mkdir -p "$cgroup"
	echo $$ >"$cgroup/cgroup.procs"
fi
exec "${@:2}"
