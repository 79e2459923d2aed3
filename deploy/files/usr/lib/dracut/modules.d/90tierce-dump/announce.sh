#!/bin/sh
# Only a node with [cluster.dump] has a key. The announcements begin when the network is up.
if [ -e /tierce-dump.key ]; then
	/usr/bin/tierce-dump announce </dev/null &
fi
