#!/usr/bin/env bash
# Tests docs/how-to/kubernetes.md against a real Kubernetes. Needs root and tests/packages.txt.
# `tests/run long kubernetes` fetches Kubernetes into PEERS/kubernetes/conda, and calls this.
#
#   tests/kubernetes/run.sh PROGRAMS STATIC_TIERCE_RUN PEERS LOGS
#
# PROGRAMS is the folder with the built programs. PEERS keeps the downloads.
set -euo pipefail

if [ $# -ne 4 ]; then
	sed -n '2,6s/^# \{0,1\}//p' "$0" >&2
	exit 64
fi
here=$(dirname "$0")
"$here/../guest.sh" "$3/guest"
"$here/fetch.sh" "$3/kubernetes"
# The namespaces take all processes, mounts and links with them, however the test ends.
exec unshare --mount --net --ipc --pid --mount-proc --kill-child \
	python3 -uB "$here/scenario.py" "$@"
