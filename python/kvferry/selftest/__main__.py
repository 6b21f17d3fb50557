"""The command python -m kvferry.selftest."""

from __future__ import annotations

import argparse
import importlib.util
import os
import sys

from .. import limits
from . import addresses, command, nodes, versions
from .engines import command as engines
from .engines import devices
from .report import Failure


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m kvferry.selftest", description="Checks an installation of KVFerry.")
    parser.add_argument(
        "--device",
        default="shared",
        help="where the cache is: shared with the node; or, to try each path, in ordinary memory (cpu; needs numpy),"
        " on up to two GPUs (cuda) or on one (cuda:NUMBER). Between two hosts, cuda means all GPUs."
        " With --engine: where the servers run (cpu, cuda or cuda:NUMBER); by default on up to two GPUs, or else on the CPU",
    )
    parser.add_argument("--no-speed", action="store_true", help="check the bytes, but measure no throughput")
    parser.add_argument(
        "--hisparse", action="store_true", help="on one host with a GPU: also try a pool in host memory, as HiSparse has it"
    )
    parser.add_argument(
        "--listen",
        metavar="ADDRESS[:PORT]",
        help=f"wait at this address of this host for another one. It takes {limits.SELFTEST_PORTS} ports, from {limits.SELFTEST_PORT} on",
    )
    parser.add_argument("--peer", metavar="ADDRESS[:PORT]", help="send caches to the host that listens at this address")
    parser.add_argument("--engine", choices=engines.ENGINES, help="check the behaviour of this engine's servers, with a small random model")
    parser.add_argument("flags", nargs="*", metavar="-- FLAG", help="with --engine: further flags for both servers")
    arguments = parser.parse_args()
    if arguments.flags and not arguments.engine:
        parser.error(f"got flags for servers ({' '.join(arguments.flags)}), want --engine with them")
    if arguments.engine and (arguments.listen is not None or arguments.peer is not None):
        parser.error("--engine runs on one host, so it takes neither --listen nor --peer")
    on_one_gpu_host = arguments.device.startswith("cuda") and arguments.listen is None and arguments.peer is None
    if arguments.hisparse and (arguments.engine or not on_one_gpu_host):
        parser.error("--hisparse: want it with --device cuda, and without --engine, --listen and --peer")
    try:
        os.environ |= nodes.configured(os.environ)
    except Failure as failure:
        parser.error(f"KVFERRY_CONFIG: {failure.detail or failure.text}")
    if arguments.engine:
        sys.exit(engines.main(arguments.engine, arguments.device, arguments.flags, versions.line()))
    try:
        devices.check(arguments.device)
        own, peer = addresses.of(arguments.listen, arguments.peer)
    except (devices.Unusable, ValueError) as error:
        parser.error(str(error))
    if arguments.device == "cpu" and importlib.util.find_spec("numpy") is None:
        parser.error("--device: got cpu, which needs numpy: pip install numpy, or leave --device out")
    sys.exit(command.main(arguments.device, not arguments.no_speed, own, peer, arguments.hisparse))


if __name__ == "__main__":
    main()
