"""Runs the healthy fleets and then the faults under a Prometheus. `run` starts it in a network namespace, with a scratch folder."""

import json
import logging
import re
import subprocess
import sys
import threading
import time
import traceback
import urllib.request
from pathlib import Path

from cluster import Cluster, Node, processes, start, until
from faults import FAULTS
from fleets import FLEETS, engines, ranks_with_both_roles

RULES = Path(__file__).parents[2] / "examples/monitoring/alerts.yml"
# What every window and every `for` of the rules is divided by. A window must still span several reconnections of a link.
FASTER = {"[": 10, "for: ": 20}
# A scrape of a stuck node takes 2 s.
SCRAPE_S = 3
# Longer than the longest `for`, so that every rule has had the time to fire.
HEALTHY_S = 15 * 60 // FASTER["for: "] + 2 * SCRAPE_S
FIRING_S = 180
PROMETHEUS = "127.0.0.1:9090"
# The job of a cluster whose only event is that a server starts and stops, with its node.
ROLLOUT = "rollout"


def shrunk(rules):
    def divide(match):
        return f"{match[1]}{int(match[2]) * {'s': 1000, 'm': 60_000}[match[3]] // FASTER[match[1]]}ms"

    return re.sub(r"(\[|for: )(\d+)([sm])\b", divide, rules)


def job_of(alert):
    return "kvferry" if alert == "KVFerryNodeDown" else alert  # that rule names its job


def ask(path):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{PROMETHEUS}/api/v1/{path}", timeout=30) as answer:
        return json.load(answer)["data"]


def firing(severity=".*"):
    """Returns the alerts that have ever fired, with their jobs."""
    series = ask(f'query?query=count_over_time(ALERTS{{alertstate="firing",severity=~"{severity}"}}[1h])')["result"]
    return {(one["metric"]["alertname"], one["metric"]["job"]) for one in series}


def scraped():
    try:
        return sum(target["health"] == "up" for target in ask("targets")["activeTargets"])
    except OSError:
        return 0


def start_prometheus(folder, jobs):
    """jobs: the nodes of each."""
    (folder / "alerts.yml").write_text(shrunk(RULES.read_text()))
    every = f"{SCRAPE_S}s"
    config = {
        "global": {"scrape_interval": every, "scrape_timeout": every, "evaluation_interval": "1s"},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [{"job_name": job, "static_configs": [{"targets": [n.http for n in nodes]}]} for job, nodes in jobs.items()],
    }
    (folder / "prometheus.yml").write_text(json.dumps(config))
    flags = [f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data", f"--web.listen-address={PROMETHEUS}"]
    start(["prometheus", *flags, "--log.level=error"])
    until(lambda: scraped() == sum(map(len, jobs.values())))


def repeat(action, cluster, once, over):
    """Runs an action on a thread, once or until over() is true."""

    def run():
        try:
            action(cluster)
            while not once and not over():
                time.sleep(0.5)
                action(cluster)
        except Exception:
            if not over():
                errors.append(traceback.format_exc())

    threading.Thread(target=run, daemon=True).start()


def rollout(c):
    name = f"pod-{time.monotonic_ns()}"
    node = Node(c.folder, name, c.p)
    server = c.server(name, node)
    c.request()
    server.communicate()
    node.process.terminate()
    time.sleep(5)


def stop_all():
    for process in processes:
        process.kill()
        process.wait()


def check_fleets(folder):
    folder.mkdir()
    start_prometheus(folder, {fleet.__name__: fleet(folder) for fleet in FLEETS})
    print(f"{len(FLEETS)} healthy fleets stay idle for {HEALTHY_S} s", flush=True)
    time.sleep(HEALTHY_S)
    assert not firing("critical"), f"healthy fleets raise {firing('critical')}"
    dead = [job for alert, job in firing() if alert == "KVFerryLinkDead"]
    assert not dead, f"healthy fleets have dead links: {dead}"
    warnings = [alert for alert, job in firing() if job == ranks_with_both_roles.__name__]
    assert not warnings, f"healthy ranks with both roles raise {warnings}"
    for engine in engines:
        engine.close()
    stop_all()


def check_faults(folder):
    alerts = re.findall(r"alert: (\w+)", RULES.read_text())
    assert sorted(alerts) == sorted(FAULTS), f"want one fault for each rule: {set(alerts) ^ set(FAULTS)}"
    clusters = {job_of(alert): Cluster(folder, alert, **options) for alert, (_, _, options) in FAULTS.items()}
    clusters[ROLLOUT] = Cluster(folder, ROLLOUT)
    start_prometheus(folder, {job: [c.p, c.d] for job, c in clusters.items()})

    print(f"{len(clusters)} healthy clusters serve requests for {HEALTHY_S} s", flush=True)
    fired, end = set(), time.monotonic() + HEALTHY_S
    repeat(rollout, clusters.pop(ROLLOUT), False, lambda: len(fired) == len(alerts))
    while time.monotonic() < end:
        for job, c in clusters.items():
            assert (room := c.request()).state.name == "COMPLETE", f"{job}: {room.cause}"
        time.sleep(1)
    assert not firing(), f"healthy clusters raise {firing()}"

    began = time.monotonic()
    for alert, (action, once, _) in FAULTS.items():
        repeat(action, clusters[job_of(alert)], once, lambda alert=alert: alert in fired)
    while len(fired) < len(alerts) and not errors and time.monotonic() < began + FIRING_S:
        for alert in sorted({alert for alert, job in firing() if job == job_of(alert)} - fired):
            print(f"{alert} fires after {time.monotonic() - began:.0f} s: {FAULTS[alert][0].__name__.replace('_', ' ')}", flush=True)
            fired.add(alert)
        time.sleep(1)
    assert not errors, "\n".join(errors)
    assert fired == set(alerts), f"silent after {FIRING_S} s: {sorted(set(alerts) - fired)}"
    assert not (raised := [alert for alert, job in firing() if job == ROLLOUT]), f"a rollout raises {raised}"
    print(f"all {len(alerts)} rules have fired, and a rollout has raised none")


errors = []

if __name__ == "__main__":
    logging.getLogger("kvferry").setLevel(logging.CRITICAL)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    try:
        check_fleets(Path(sys.argv[1], "fleets"))
        check_faults(Path(sys.argv[1]))
    finally:
        stop_all()
