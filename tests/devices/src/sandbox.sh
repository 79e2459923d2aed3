#!/bin/sh
# Prepares new network, mount and PID namespaces, and runs one worker in them.
# Arguments: the program tierce-devices, and the text of forkserver.py.
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
ip link set lo up
# The metadata service of a cloud.
ip address add 169.254.169.254/32 dev lo
for folder in /run /var/log; do mount -t tmpfs tmpfs "$folder"; done
mkdir /run/devices /run/devices/agents
cd /run/devices
ln -s "$1" shell
ln -s "$1" program
ln -s "$1" python

# Agents only check that their disk is a block device. No driver has this number.
mknod disk b 0 0

# "fence" has the password "secret". "guest" has none, for devices that ask for it themselves.
# "host" has the same password and a real shell, which runs the agent's own ssh command.
cat >passwd <<-'END'
	root:x:0:0::/run/devices:/bin/sh
	fence:$1$tierce$.Y4qWY0LL/sdhMSSZqA6/0:0:0::/run/devices:/run/devices/shell
	host:$1$tierce$.Y4qWY0LL/sdhMSSZqA6/0:0:0::/run/devices:/run/devices/real-shell
	guest::0:0::/run/devices:/run/devices/shell
END
# The locale decides how bash draws a long line.
printf '%s\n' '#!/bin/sh' 'LC_ALL=C exec sh "$@"' >real-shell
chmod +x real-shell
printf '%s\n' /run/devices/shell /run/devices/real-shell >shells
touch hosts ca-certificates.crt
for file in /etc/passwd /etc/shells /etc/hosts /etc/ssl/certs/ca-certificates.crt; do
	mount --bind "${file##*/}" "$file"
done

dropbearkey -t ed25519 -f key >/dev/null 2>&1
dropbear -B -m -r /run/devices/key -p 127.0.0.1:22 </dev/null >/dev/null
# Some libraries keep a cache of what a device has said.
env -i PATH="$PATH" LC_ALL=C HOME=/run TMPDIR=/run /usr/bin/python3 -c "$2" </dev/null >/dev/null
# No exec: this shell is process 1, and reaps the orphans.
"$1" --worker
exit
