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
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import advice
from cluster import Cluster, Node, processes, start, until
from faults import FAULTS
from fleets import FLEETS, engines, ranks_with_both_roles

RULES = Path(__file__).parents[2] / "examples/monitoring/alerts.yml"
MANUAL = Path(__file__).parents[2] / "docs/troubleshooting.md"
# What every window, offset and `for` of the rules is divided by. A window must still span several reconnections of a link.
FASTER = {"[": 10, "offset ": 10, "for: ": 20}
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

    return re.sub(r"(\[|offset |for: )(\d+)([sm])\b", divide, rules)


def job_of(fault):
    return "kvferry" if "KVFerryNodeDown" in FAULTS[fault].alerts else fault  # that rule names its job


def ask(path):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{PROMETHEUS}/api/v1/{path}", timeout=30) as answer:
        return json.load(answer)["data"]


def firing(severity=".*"):
    """Returns the alerts that have ever fired, with their jobs."""
    series = ask(f'query?query=count_over_time(ALERTS{{alertstate="firing",severity=~"{severity}"}}[1h])')["result"]
    return {(one["metric"]["alertname"], one["metric"]["job"]) for one in series}


def await_alerts(job, condition):
    """Waits until condition is true of the set of alerts that fire for a job."""
    end = time.monotonic() + FIRING_S
    query = f'query?query=ALERTS{{alertstate="firing",job="{job}"}}'
    while not condition(now := {one["metric"]["alertname"] for one in ask(query)["result"]}):
        assert time.monotonic() < end, f"after {FIRING_S} s, the alerts of {job} are {now}"
        time.sleep(2)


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


def repeat(action, cluster, once):
    """Runs an action on a thread, once or again and again. Returns a function that ends the repeats and waits for the thread."""
    over = threading.Event()

    def run():
        try:
            action(cluster)
            while not once and not over.wait(0.5):
                action(cluster)
        except Exception:
            errors.append(traceback.format_exc())

    def end():
        over.set()
        thread.join()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return end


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


def endure(name, c):
    """Makes a fault, waits for its alerts and follows their advice. Then a request must complete, and the alerts must end."""
    fault, began = FAULTS[name], time.monotonic()
    try:
        c.end_fault = repeat(fault.action, c, fault.once)
        await_alerts(job_of(name), lambda now: now >= set(fault.alerts))
        fired = time.monotonic()
        getattr(advice, name)(c)
        assert (room := c.request()).state.name == "COMPLETE", f"a request after the advice: {room.cause}"
        await_alerts(job_of(name), lambda now: not now)
        raised = ", ".join(sorted(alert for alert, job in firing() if job == job_of(name)))
        print(f"{name}: {raised} after {fired - began:.0f} s, and none {time.monotonic() - fired:.0f} s later\n", end="", flush=True)
    except Exception:
        errors.append(f"{name}: {traceback.format_exc()}")


def check_faults(folder):
    alerts = set(re.findall(r"alert: (\w+)", RULES.read_text())) - {"KVFerryOtherBackend"}  # only vLLM has its metric
    covered = {alert for fault in FAULTS.values() for alert in fault.alerts}
    assert alerts == covered, f"want a fault for each rule: {alerts ^ covered}"
    clusters = {name: Cluster(folder, name, **fault.options) for name, fault in FAULTS.items()}
    rolling = Cluster(folder, ROLLOUT)
    start_prometheus(folder, {ROLLOUT: [rolling.p, rolling.d]} | {job_of(name): [c.p, c.d] for name, c in clusters.items()})

    print(f"{len(clusters) + 1} healthy clusters serve requests for {HEALTHY_S} s", flush=True)
    end, end_rollout = time.monotonic() + HEALTHY_S, repeat(rollout, rolling, once=False)
    while time.monotonic() < end:
        for name, c in clusters.items():
            assert (room := c.request()).state.name == "COMPLETE", f"{name}: {room.cause}"
        time.sleep(1)
    assert not firing(), f"healthy clusters raise {firing()}"

    with ThreadPoolExecutor(len(clusters)) as pool:
        pool.map(endure, clusters, clusters.values())
    end_rollout()
    assert not errors, "\n".join(errors)
    assert not (raised := [alert for alert, job in firing() if job == ROLLOUT]), f"a rollout raises {raised}"
    for alert, text in re.findall(r"^### (KVFerry\w+)$(.*?)(?=^#|\Z)", MANUAL.read_text(), re.MULTILINE | re.DOTALL):
        run = {command for name, c in clusters.items() if alert in FAULTS[name].alerts for command in c.commands}
        assert not (missing := set(re.findall(r"`kvferry (\w+)", text)) - run), f"advice.py does not run {missing} for {alert}"
    print(f"all {len(alerts)} rules have fired and their advice has ended them, and a rollout has raised none")


errors = []

if __name__ == "__main__":
    logging.getLogger("kvferry").setLevel(logging.CRITICAL)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    try:
        check_fleets(Path(sys.argv[1], "fleets"))
        check_faults(Path(sys.argv[1]))
    finally:
        stop_all()
