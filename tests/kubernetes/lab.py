"""Builds the machines of scenario.py: two sites, an arbitrator, and a Kubernetes cluster at paris.

The test's own network namespace is the router. Machine N has 10.0.N.2, and the pods 10.0.6.0/24.
The node is an emulated guest, because a kubelet changes cgroups and sysctls.
"""
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import time
import urllib.request
from pathlib import Path

HERE = Path(__file__).resolve().parent
PAGE = (HERE.parents[1] / "docs/how-to/kubernetes.md").read_text()
WORK = Path("/run/lab")
SUBNETS = {"paris": 1, "london": 2, "third": 3, "control-plane": 4, "node": 5, "pods": 6}
SITES = ("paris", "london")
API_SERVER = "https://10.0.4.2:6443"
TOKEN = "test"
GUEST_MODULES = "virtio_pci virtio_net virtio_blk crc32c_generic ext4 overlay veth"
# The features that these options turn off cost minutes in an emulator. With random addresses, it
# translates each program again, and with precise timers, Go's runtime switches threads constantly.
KERNEL_OPTIONS = (
    "console=ttyS0 quiet panic=-1 mitigations=off rodata=off cryptomgr.notests no_timer_check "
    "norandmaps highres=off preempt=none transparent_hugepage=never "
    "audit=0 lsm=capability init_on_alloc=0 tsc=reliable initcall_blacklist=tracer_init_tracefs,"
    "trace_eval_init,init_blk_tracer,init_kprobe_trace,ftrace_check_for_weak_functions"
)


class Failure(Exception):
    pass


def page_block(language, containing=""):
    blocks = re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    matches = [block for block in blocks if containing in block]
    if len(matches) != 1:
        raise Failure(f"the page has {len(matches)} {language} blocks with '{containing}'")
    return matches[0]


def shell(script):
    result = subprocess.run(["bash", "-ec", script], stdin=subprocess.DEVNULL, text=True,
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    if result.returncode:
        raise Failure(f"{script}\nexit code {result.returncode}: {result.stdout}")
    return result.stdout.strip()


def wait_for(what, poll, timeout=600):
    """Returns the first true result of `poll`. An error counts as false until the timeout."""
    deadline, last_error = time.monotonic() + timeout, None
    while time.monotonic() < deadline:
        try:
            if result := poll():
                return result
        except (Failure, OSError) as error:
            last_error = error
        time.sleep(1)
    raise Failure(f"waited {timeout} s for {what}; last error: {last_error}")


def http_get(url):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=tls))
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {TOKEN}"})
    with opener.open(request, timeout=30) as response:
        return response.read().decode()


def list_objects(group, kind):
    return json.loads(http_get(f"{API_SERVER}/{group}/namespaces/default/{kind}"))["items"]


def on_node(script):
    with socket.create_connection(("10.0.5.2", 23), timeout=300) as connection:
        connection.sendall(f"({script}) 2>&1 </dev/null; exit\n".encode())
        return connection.makefile(errors="replace").read().strip()


def at_site(site, script):
    """Runs a script whose `tierce` talks to the agent of `site`, and asks no questions."""
    function = f'tierce() {{ command tierce --socket {site}/control.sock --yes "$@"; }}'
    return shell(f"{function}\n{script}")


def cut(machines, others):
    """Drops the packets between the two groups. Both still reach the router."""
    for sources, targets in (machines, others), (others, machines):
        source, target = (",".join(f"10.0.{SUBNETS[name]}.0/24" for name in group)
                          for group in (sources, targets))
        shell(f"nft 'add rule lab cuts ip saddr {{ {source} }} ip daddr {{ {target} }} drop'")


def heal():
    shell("nft flush chain lab cuts")


class Lab:
    def __init__(self, programs, static_tierce_run, peers, logs):
        self.static_tierce_run, self.logs = static_tierce_run, logs
        self.guest, self.debian = peers / "guest", peers / "kubernetes/debian"
        logs.mkdir(parents=True, exist_ok=True)
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        os.environ["PATH"] = f"{programs}:{peers}/kubernetes/conda/bin:{os.environ['PATH']}"
        os.environ.update(KUBECONFIG=f"{WORK}/kubeconfig", KUBECACHEDIR=f"{WORK}/cache")

    def start(self):
        self.create_network()
        self.build_images()
        self.start_control_plane()
        self.start_node()
        self.start_tierce()

    def spawn(self, machine, name, command):
        prefix = f"nsenter --net=/run/netns/{machine} " if machine else ""
        with open(self.logs / f"{name}.log", "w") as log:
            subprocess.Popen(["bash", "-c", f"exec {prefix}{command}"], stdin=subprocess.DEVNULL,
                             stdout=log, stderr=log)

    def create_network(self):
        # The empty folder in place of the cgroups keeps the agents away from the real ones.
        shell(f"""
            for folder in /run /dev/shm /sys/fs/cgroup; do
                mount -t tmpfs -o mode=755 tmpfs $folder
            done
            mkdir {WORK} /run/tierce
            ip link set lo up
            ip address add 10.0.0.1/32 dev lo
            sysctl net.ipv4.ip_forward=1
            nft 'add table lab; add chain lab cuts {{ type filter hook forward priority 0; }}'
            ip tuntap add link5 mode tap
            ip address add 10.0.5.1/24 dev link5
            ip link set link5 up
            ip route add 10.0.6.0/24 via 10.0.5.2""")
        os.chdir(WORK)
        for machine in *SITES, "third", "control-plane":
            subnet = SUBNETS[machine]
            shell(f"""
                ip netns add {machine}
                ip link add link{subnet} type veth peer name eth0 netns {machine}
                ip address add 10.0.{subnet}.1/24 dev link{subnet}
                ip link set link{subnet} up
                ip -n {machine} link set lo up
                ip -n {machine} link set eth0 up
                ip -n {machine} address add 10.0.{subnet}.2/24 dev eth0
                ip -n {machine} route add default via 10.0.{subnet}.1""")

    def build_images(self):
        shell(f"""
            mkdir -p tierce-run billing/bin node/images
            cp {self.guest}/busybox tierce-run/
            strip -o tierce-run/tierce-run {self.static_tierce_run}
            cp {self.guest}/busybox billing/bin/
            for applet in sh pidof wget sleep; do ln -s busybox billing/bin/$applet; done
            gcc -O -static -o billing/worker {HERE}/worker.c""")
        Path("tierce-run/Containerfile").write_text(page_block("dockerfile"))
        # With this entry point, the image also serves as the pod's sandbox.
        Path("billing/Containerfile").write_text(
            'FROM scratch\nCOPY . /\nENV PATH=/bin\nENTRYPOINT ["sleep", "86400"]\n')
        buildah = f"buildah --root {WORK}/store --runroot {WORK}/run --storage-driver vfs"
        for image in "tierce-run", "billing":
            tag = f"localhost/{image}:1"
            shell(f"{buildah} build --isolation chroot --tag {tag} {image}")
            shell(f"{buildah} push {tag} docker-archive:node/images/{image}.tar:{tag}")

    def start_control_plane(self):
        Path("tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
        cluster = {"server": API_SERVER, "insecure-skip-tls-verify": True}
        Path("kubeconfig").write_text(json.dumps({
            "clusters": [{"name": "paris", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": TOKEN}}],
            "contexts": [{"name": "paris", "context": {"cluster": "paris", "user": "admin"}}],
            "current-context": "paris",
        }))
        shell("openssl genrsa -out accounts.key")
        self.spawn("control-plane", "etcd", "etcd --logger zap --log-level warn")
        # No controller runs that would remove a new node's taint.
        self.spawn("control-plane", "kube-apiserver", (
            "kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates "
            "--token-auth-file tokens --service-account-issuer test "
            "--service-account-key-file accounts.key "
            "--service-account-signing-key-file accounts.key "
            "--service-cluster-ip-range 10.0.9.0/24 --kubelet-preferred-address-types InternalIP "
            "--disable-admission-plugins TaintNodesByCondition"))
        wait_for("the API server", lambda: http_get(f"{API_SERVER}/readyz") == "ok")
        options = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
        controllers = "deployment,replicaset,endpointslice,serviceaccount"
        self.spawn("control-plane", "kube-scheduler", f"kube-scheduler {options}")
        self.spawn("control-plane", "kube-controller-manager",
                   f"kube-controller-manager {options} --controllers {controllers}")

    def start_node(self):
        shell(f"""
            mkdir -p initramfs/{{bin,modules}} node/{{bin,sbin,etc,opt/cni/bin}}
            install {HERE}/initramfs.sh initramfs/init
            install {HERE}/node.sh node/init
            cp {self.guest}/busybox initramfs/bin/
            cp {self.guest}/busybox node/bin/
            cp kubeconfig node/etc/
            cp {shutil.which("kubelet")} node/sbin/
            cp {self.debian}/usr/bin/{{containerd,containerd-shim-runc-v2,ctr,runc}} node/sbin/
            cp {self.debian}/usr/lib/cni/{{ptp,host-local,loopback}} node/opt/cni/bin/
            ldd node/sbin/* node/opt/cni/bin/* | grep -o '\\s/[^ ]*' | sort -u |
                xargs cp --parents --target-directory node
            mkfs.ext4 -q -d node node.disk 4G
            rm -r node""")
        version = (self.guest / "version").read_text().strip()
        plan = shell(f"modprobe -C /dev/null -S {version} -d {self.guest} -Da {GUEST_MODULES}")
        for index, module in enumerate(dict.fromkeys(re.findall(r"insmod (\S+)", plan))):
            shell(f"objcopy -R .BTF {module} initramfs/modules/{index:02}.ko")
        shell("cd initramfs; find . | bin/busybox cpio -o -H newc >../initrd")
        # A guest that measures its clock on a busy machine gets a wrong rate.
        bogomips = re.search(r"bogomips\s*: (\S+)", Path("/proc/cpuinfo").read_text())[1]
        self.spawn(None, "node", (
            "qemu-system-x86_64 -accel tcg -cpu qemu64,+rdrand -m 1536 -nodefaults -no-reboot "
            f"-display none -serial stdio -kernel {self.guest}/vmlinux -initrd initrd "
            f"-append '{KERNEL_OPTIONS} tsc_early_khz={float(bogomips) * 500:.0f}' "
            "-drive file=node.disk,format=raw,if=virtio,cache=unsafe "
            "-netdev tap,id=lan,ifname=link5,script=no,downscript=no "
            "-device virtio-net-pci,netdev=lan,romfile="))

    def start_tierce(self):
        shell("tierce pki init --tenant acme --dir ca")
        members = ""
        for name in *SITES, "third":
            role = "site" if name in SITES else "arbitrator"
            shell(f"tierce pki issue --name {name} --ca ca --role {role} --dir {name}-pki")
            members += (f'[[member]]\nname = "{name}"\nrole = "{role}"\n'
                        f'addresses = ["10.0.{SUBNETS[name]}.2:9930"]\n')
        shell("tierce-arbitrator tenant add acme --data third --member-dir third-pki")
        self.spawn("third", "third",
                   f"tierce-arbitrator run --data {WORK}/third --listen 0.0.0.0:9930 --user root")
        # An emulated node on a busy machine needs minutes for a pod, and would lose a short lease.
        lending = re.sub(r'start-timeout = "\w+"', 'start-timeout = "15m"', page_block("toml"))
        for site in SITES:
            Path(f"{site}.toml").write_text(
                f'tenant = "acme"\nsite = "{site}"\nprofile = "cautious"\n'
                f'data = "{WORK}/{site}"\npki = "{WORK}/{site}-pki"\n{lending}{members}')
            self.spawn(site, site, (
                "unshare --mount --ipc sh -ec 'mount -t tmpfs -o mode=755 tmpfs /run/tierce; "
                f"exec tierce-agent run --config {WORK}/{site}.toml'"))
