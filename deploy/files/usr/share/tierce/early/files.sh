#!/bin/sh
# Lists the programs and libraries that an initramfs needs for an early start, one path a line.
set -eu

set -- /usr/bin/tierce-agent /usr/bin/tierce-guard /usr/sbin/fence_tierce_ipmi \
	/usr/sbin/fence_tierce_redfish
printf '%s\n' "$@"
# The operator's command would double the size, so it is on the machine's own disk.
ldd "$@" /usr/bin/tierce | sed -n 's|^[^/]*\(/[^ ]*\) (0x.*|\1|p' | sort -u
