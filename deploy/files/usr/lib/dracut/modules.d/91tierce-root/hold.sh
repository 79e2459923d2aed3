#!/bin/sh
# Ends only when root may be mounted.
# shellcheck source=/dev/null
. /lib/dracut-lib.sh

# Each shell hangs the console up, so each try opens it again.
until /usr/share/tierce/early/wait.sh >/dev/console 2>&1; do
	emergency_shell -n tierce "tierce: this shell has no ticket; exit waits again"
done
