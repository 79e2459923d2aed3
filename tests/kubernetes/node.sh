#!/bin/busybox sh
# shellcheck shell=dash
# Makes the guest a Kubernetes node, and serves a root shell to the test on port 23.
set -e

export PATH=/sbin:/bin
/bin/busybox --install -s /bin
mkdir -p /dev /proc /run /sys /tmp /var/log
ln -s /run /var/run
mount -t devtmpfs devtmpfs /dev
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount --make-rshared /
echo root:x:0:0::/:/bin/sh >/etc/passwd
touch /etc/hosts /etc/os-release /etc/resolv.conf

hostname node
ip link set lo up
ip link set eth0 up
ip address add 10.0.5.2/24 dev eth0
ip route add default via 10.0.5.1

mkdir -p /etc/containerd /etc/cni/net.d
cat >/etc/containerd/config.toml <<END
version = 2
timeouts."io.containerd.timeout.task.state" = "1m"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/billing:1"
END
cat >/etc/cni/net.d/pods.conf <<END
{
  "cniVersion": "0.4.0", "name": "pods", "type": "ptp",
  "ipam": { "type": "host-local", "subnet": "10.0.6.0/24", "routes": [{ "dst": "0.0.0.0/0" }] }
}
END

# These settings of Go save much time in an emulator.
export GOGC=400 GODEBUG=asyncpreemptoff=1
containerd --log-level warn &
until [ -S /run/containerd/containerd.sock ]; do sleep 1; done
for image in /images/*; do ctr --namespace k8s.io --connect-timeout 2m images import "$image"; done
# The test reads the results of the probes from the read-only port. `--containerd` only serves
# statistics, which would take most of the processor.
kubelet --kubeconfig /etc/kubeconfig --node-ip 10.0.5.2 --read-only-port 10255 \
	--make-iptables-util-chains=false --eviction-hard= --housekeeping-interval 10m \
	--containerd /nonexistent --cgroups-per-qos=false --enforce-node-allocatable= \
	--runtime-request-timeout 10m &
exec nc -ll -p 23 -e /bin/sh
