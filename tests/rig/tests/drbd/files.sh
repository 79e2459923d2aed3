#!/bin/sh
# An OCF agent that mounts the disk and writes to it. The console gets each acknowledged write.
case $1 in
start)
	mount -t ext4 /dev/drbd0 /mnt || exit 1
	setsid "$0" write >/dev/console 2>&1 </dev/null &
	echo $! >/run/writer
	;;
write)
	read -r run </proc/sys/kernel/random/uuid
	count=0
	while count=$((count + 1)); do
		id=${run%%-*}-$count
		echo "$id" >"/mnt/file-$((count % 50))"
		echo "$id" | dd of=/mnt/log oflag=append conv=notrunc,fsync status=none && echo "<ack $id>"
		sleep 1
	done
	;;
stop)
	[ ! -e /run/writer ] || kill -9 "-$(cat /run/writer)"
	rm -f /run/writer
	while grep -q drbd0 /proc/mounts; do umount /mnt || sleep 0.1; done
	[ ! -e /run/after-unmount ] || sh /run/after-unmount
	;;
monitor) grep -q drbd0 /proc/mounts || exit 7 ;;
meta-data) echo '<resource-agent name="files"><parameters/><actions/></resource-agent>' ;;
esac
