"""Applies the files and commands of docs/how-to/kubernetes.md, and checks what the page says.

Start it with run.sh. Paris runs the page's Deployment, and london runs `tierce-run` on its machine.
"""
import json
import os
import re
import signal
import socket
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from lab import (API_SERVER, SITES, Failure, Lab, at_site, cut, heal, http_get, list_objects,
                 on_node, page_block, shell, wait_for)

STARTED_AT = time.monotonic()
EXIT_UNCONTAINED = 107


def report(message):
    print(f"{time.monotonic() - STARTED_AT:5.0f} s, load {os.getloadavg()[0]:4.1f}: {message}")


def require(condition, message):
    if not condition:
        raise Failure(message)


@dataclass
class Run:
    site: str
    term: int
    started_at: float
    ignores_sigterm: bool = False
    sigterm_at: float | None = None
    ended_at: float | None = None


class Witness:
    """Records each run of worker.c on one clock. It listens on the router, which no cut affects."""

    def __init__(self):
        self.runs = []
        self.listener = socket.create_server(("10.0.0.1", 7000))
        threading.Thread(target=self.accept_workers, daemon=True).start()

    def accept_workers(self):
        while True:
            arguments = self.listener.accept()[0], time.monotonic()
            threading.Thread(target=self.record_run, args=arguments, daemon=True).start()

    def record_run(self, connection, started_at):
        lines = connection.makefile()
        site, term = lines.readline().split()
        run = Run(site, int(term), started_at)
        self.runs.append(run)
        try:
            for _ in lines:
                run.sigterm_at = run.sigterm_at or time.monotonic()
                if not run.ignores_sigterm:
                    connection.sendall(b"exit\n")
        except ConnectionError:
            pass  # a worker that exits with unread data resets the connection
        run.ended_at = time.monotonic()

    def wait_for_run(self, site, cause):
        """Calls `cause`, and returns the next run. That must be at `site`, and must run alone."""
        count = len(self.runs)
        cause()
        run = wait_for(f"a run at {site}", lambda: self.runs[count:])[0]
        require(run.site == site, f"expected a run at {site}, not {run}")
        self.check_no_overlap()
        return run

    def check_no_overlap(self):
        for old, new in zip(self.runs, self.runs[1:]):
            require(old.ended_at and old.ended_at < new.started_at, f"{old} overlaps {new}")
            require(old.site == new.site or old.term < new.term, f"{new} has no higher term")


def pods():
    return list_objects("api/v1", "pods")


def container_status():
    """Returns the status of the page's container. Fails unless there is exactly one pod."""
    found = pods()
    require(len(found) == 1, f"there are {len(found)} pods")
    statuses = found[0]["status"].get("containerStatuses")
    require(statuses, "the pod has not started")
    return statuses[0]


def is_service_ready():
    slices = list_objects("apis/discovery.k8s.io/v1", "endpointslices")
    slices = [entry for entry in slices if entry["metadata"]["name"].startswith("billing-")]
    endpoints = [endpoint for entry in slices for endpoint in entry["endpoints"] or []]
    return any(endpoint["conditions"]["ready"] for endpoint in endpoints)


def wait_for_readiness(is_ready):
    wait_for(f"pod and Service to have the readiness {is_ready}",
             lambda: container_status()["ready"] == is_service_ready() == is_ready)


def count_liveness_passes():
    pattern = r'^prober_probe_total\{.*probe_type="Liveness",result="successful"\} (\d+)$'
    metrics = http_get("http://10.0.5.2:10255/metrics/probes")
    return sum(map(int, re.findall(pattern, metrics, re.MULTILINE)))


def wait_for_liveness_pass():
    # The first result may come from a probe that has already begun.
    target = count_liveness_passes() + 2
    wait_for("the liveness probe to pass", lambda: count_liveness_passes() >= target)
    require(container_status()["restartCount"] == 0, "the container was restarted")


def move_ticket(site):
    """Repeats the command, because a site that has just come back refuses the ticket at first."""
    wait_for(f"the move to {site}",
             lambda: at_site(site, f"tierce tickets move billing --to {site}; echo moved"))


def deploy(lab, witness):
    wait_for("the node", lambda: json.loads(http_get(f"{API_SERVER}/api/v1/nodes"))["items"], 900)
    report(f"the node has joined, with {shell('kubelet --version')}")
    for site in SITES:
        wait_for(f"the ticket at {site}", lambda: at_site(site, "tierce tickets show billing"))
    at_site("london", "tierce invite --ticket billing > london.credential")
    lab.spawn("london", "london-borrower",
              "tierce-run/tierce-run billing --credential london.credential -- billing/worker")

    shell("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    at_site("paris", page_block("sh", "tierce invite"))
    Path("billing.yaml").write_text(page_block("yaml"))
    shell(page_block("sh", "kubectl apply"))
    wait_for("the container", lambda: "running" in container_status()["state"])
    wait_for_liveness_pass()
    log = shell("kubectl logs deployment/billing --container billing")
    require("waiting: paris does not run billing" in log, f"the pod does not wait: {log}")
    require(not witness.runs, "the program runs without the ticket")
    require(not container_status()["ready"] and not is_service_ready(), "a waiting pod is ready")
    report("without the ticket, the pod waits, is alive, and is not ready")


def grant(witness):
    witness.wait_for_run("paris", lambda: at_site("paris", page_block("sh", "tickets grant")))
    wait_for_readiness(True)
    status = on_node("cat /proc/$(pidof worker)/status")
    for line in r"Uid:\s1000\s", r"CapEff:\s0+$", r"Seccomp:\s2$":
        require(re.search(line, status, re.MULTILINE), f"the program lacks {line}:\n{status}")
    wait_for_liveness_pass()
    report("with the ticket, the program runs without privileges, and the Service has an endpoint")


def update_at_holder(witness):
    old = witness.runs[-1]
    new = witness.wait_for_run("paris", lambda: shell("kubectl rollout restart deployment billing"))
    shell("kubectl rollout status deployment billing --timeout 10m")
    wait_for_readiness(True)
    report(f"an update completes; the program was down for {new.started_at - old.ended_at:.1f} s")


def move_away_and_back(witness):
    old = witness.runs[-1]
    new = witness.wait_for_run("london", lambda: move_ticket("london"))
    wait_for_readiness(False)
    report(f"a move: london starts {new.started_at - old.ended_at:.2f} s after the pod's program "
           "has ended, and the Service loses its endpoint")
    return_to_paris(witness)
    require(container_status()["restartCount"] == 0, "the move has restarted the container")


def return_to_paris(witness):
    witness.wait_for_run("paris", lambda: move_ticket("paris"))
    wait_for_readiness(True)


def check_takeover(witness, description, frozen_programs, inject_fault):
    """The pod's program ignores SIGTERM here, so only SIGKILL can end it."""
    old = witness.runs[-1]
    old.ignores_sigterm = True
    frozen = " ".join(on_node(f"for name in {frozen_programs}; do pidof $name; done").split())
    states = on_node(f"kill -STOP {frozen}; sleep 2; "
                     f"for pid in {frozen}; do grep State: /proc/$pid/status; done").splitlines()
    require(len(states) >= len(frozen_programs.split()) and all("stopped" in s for s in states),
            f"{frozen_programs} are not all frozen: {states}")
    require(not old.ended_at, "the program has ended before the fault")
    fault_at = time.monotonic()
    new = witness.wait_for_run("london", inject_fault)
    # A frozen tierce-run cannot reap the program.
    state = on_node("for pid in $(pidof worker); do grep State: /proc/$pid/status; done")
    require(not state or state.endswith("(zombie)"), f"the node still runs the program: {state}")
    report(f"{description}: the pod's program ends after {old.ended_at - fault_at:.1f} s, "
           f"and london's starts after {new.started_at - fault_at:.1f} s")
    heal()
    on_node(f"kill -CONT {frozen}")


def cut_site_off(witness):
    check_takeover(witness, "site cut off; kubelet, containerd and tierce-run frozen",
                   "kubelet containerd tierce-run tierce-keeper",
                   lambda: cut(["paris", "control-plane", "node", "pods"], ["london", "third"]))
    wait_for_readiness(False)
    return_to_paris(witness)


def cut_node_off_during_update(witness):
    """The update also sets shareProcessNamespace, because each new pod takes minutes."""
    def has_replacement():
        return sorted("deletionTimestamp" in pod["metadata"] for pod in pods()) == [False, True]

    def inject_fault():
        cut(["node", "pods"], ["paris", "london", "third", "control-plane"])
        patch = json.dumps({"spec": {"template": {"spec": {"shareProcessNamespace": True}}}})
        shell(f"kubectl patch deployment billing --patch '{patch}'")
        wait_for("the update to delete the old pod, and to create a new one", has_replacement)
        require(not witness.runs[-1].ended_at, "the deletion has ended the program despite the cut")
        move_ticket("london")

    def has_refused():
        status = container_status()
        ended = status["state"].get("terminated") or status["lastState"].get("terminated")
        return ended and ended["exitCode"] == EXIT_UNCONTAINED

    check_takeover(witness, "node cut off; kubelet and containerd frozen; pod deleted; move",
                   "kubelet containerd", inject_fault)
    wait_for("tierce-run to refuse", has_refused)
    report(f"with shareProcessNamespace, tierce-run exits with {EXIT_UNCONTAINED}")


def play(lab):
    lab.start()
    witness = Witness()
    deploy(lab, witness)
    grant(witness)
    update_at_holder(witness)
    move_away_and_back(witness)
    cut_site_off(witness)
    cut_node_off_during_update(witness)
    witness.check_no_overlap()
    sites = [run.site for run in witness.runs]
    require(sites == ["paris", *SITES * 3], f"the program has run at {sites}")
    report(f"passed: {len(sites)} runs, and no two at once")


def save_cluster_state(logs):
    heal()
    shell(f"""
        exec >{logs}/cluster.log 2>&1
        set +e
        timeout 60 kubectl describe deployments,pods
        timeout 60 kubectl logs deployment/billing --all-containers
        true""")
    at_site("paris", f"tierce status >{logs}/status.log 2>&1 || true")


def main():
    if os.getpid() != 1:
        sys.exit("this test needs its own namespaces; start it with tests/kubernetes/run.sh")
    # The first process of a PID namespace ignores each signal that it does not handle.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    lab = Lab(*(Path(argument).resolve() for argument in sys.argv[1:]))
    try:
        play(lab)
    except Failure as failure:
        report(f"FAILED: {failure}\nthe logs are in {lab.logs}")
        save_cluster_state(lab.logs)
        sys.exit(1)


if __name__ == "__main__":
    main()
