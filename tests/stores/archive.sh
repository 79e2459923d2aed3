#!/bin/bash
# pgBackRest for the data directory in which this script is called. workload.sh uses a copy of it,
# beside the repository.
set -eu
dir=${0%/*}
# The archive begins after the database has been filled.
if [ ! -e "$dir/archiving" ]; then
	case $1 in
	archive-push) exit 0 ;;
	archive-get) exit 1 ;;
	esac
fi
while [ -e "$dir/hang" ]; do sleep 0.2; done
export PGBACKREST_COMPRESS_TYPE=lz4 PGBACKREST_START_FAST=y PGBACKREST_REPO1_RETENTION_FULL=1
exec "$dir/pgbackrest" --no-config --stanza=db --repo1-path="$dir/repository" \
	--lock-path="$dir/locks" --log-level-file=off --pg1-path="$PWD" "$@"
