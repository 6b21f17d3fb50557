"""Stands in for the program kvferry on a host of TestHostNodesOfTheSelftest. It runs as a script.

FABRIC_FOLDER has that test's sockets, FABRIC_HOST names the host for `doctor`, and FABRIC_PROGRAM is the real program.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys

FIRST_BUS = 0x17  # of the simulated GPUs
folder, program, arguments = os.environ["FABRIC_FOLDER"], os.environ["FABRIC_PROGRAM"], sys.argv[1:]


def doctor() -> None:
    """Prints what doctor would if libibverbs could open the host's cards."""
    command = [program, "doctor", "-o", "json", "--sysfs", f"{folder}/{os.environ['FABRIC_HOST']}.sys"]
    found = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    for port in found["ports"]:
        port.update(used=True, why="", gid=port["gids"][0])
    found.update(used=[port["name"] for port in found["ports"]], warnings=[])
    if "--near" in arguments:
        found["near"] = [found["used"][int(arguments[-1].split(":")[1], 16) - FIRST_BUS]]
    print(json.dumps(found))


def run() -> None:
    """Has the test run the node, until this process ends."""
    subprocess.run([program, "config", "check"], stdout=subprocess.DEVNULL, check=True)
    flags = dict(argument[2:].split("=", 1) for argument in arguments[1:])
    config: dict[str, object] = {key.replace("-", ""): flags[key] for key in ("name", "bind", "http", "engine-socket")}
    config |= {key: os.environ.get(f"KVFERRY_{key.upper()}", "") for key in ("cluster", "verify")}
    config["allcards"] = os.environ.get("KVFERRY_RDMA_ALL_CARDS") == "true"
    lists = {"join": flags["join"], "paths": os.environ.get("KVFERRY_PATHS"), "require": os.environ.get("KVFERRY_REQUIRE")}
    config |= {key: text.split(",") for key, text in lists.items() if text}
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(f"{folder}/{flags['name']}")
        connection.sendall(json.dumps(config).encode())
        connection.recv(1)


if arguments[0] == "doctor":
    doctor()
elif arguments[0] == "run" and os.environ.get("KVFERRY_PROVIDERS", "verbs") == "verbs":
    run()
else:
    os.execv(program, [program, *arguments])
