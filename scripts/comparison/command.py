"""What the commands share: their common arguments, and how they end."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Callable

from kvferry.node import program

from .network import Failure


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"got {text!r}, want a whole number of at least 1")
    return int(text)


def parser(name: str, description: str | None) -> argparse.ArgumentParser:
    made = argparse.ArgumentParser(f"scripts/compare-libraries {name}", None, description, formatter_class=argparse.RawTextHelpFormatter)
    made.allow_abbrev = False  # the shell script reads --installed and --device too
    made.add_argument("--installed", action="store_true", help="take KVFerry and the other libraries from the python3 on PATH")
    made.add_argument("--program", help="the kvferry binary (default: that of this checkout, or the installed one)")
    made.add_argument("--rounds", type=positive, default=3, help="each figure is the median of these (default: 3)")
    return made


def parse(parser: argparse.ArgumentParser) -> argparse.Namespace:
    given = parser.parse_args()
    try:
        given.program = given.program or program.path()
    except FileNotFoundError as error:
        raise Failure(str(error)) from None
    return given


def run(main: Callable[[], None]) -> None:
    """Runs a command. However it ends, it removes its processes and namespaces."""
    for number in signal.SIGTERM, signal.SIGHUP:
        is_ignored = signal.getsignal(number) == signal.SIG_IGN  # as under nohup
        if not is_ignored:
            signal.signal(number, lambda got, _: sys.exit(128 + got))
    try:
        main()
    except Failure as error:
        sys.exit(f"compare-libraries: {error}")
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
