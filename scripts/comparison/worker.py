"""The program of a library's process. It calls the methods of a Side that its parent names, until the parent hangs up or one fails."""

import os
import sys
from multiprocessing.connection import Connection

from .network import Abandoned, Failure


def main() -> None:
    parent, other = (Connection(int(descriptor)) for descriptor in sys.argv[1:])
    try:
        serve(parent, other)
    except Failure as failure:
        parent.send(failure)
    except (EOFError, ConnectionError):
        parent.send(Abandoned("the other side has gone"))
    except Exception as error:
        parent.send(Failure(f"{type(error).__name__}: {error}"))
    os._exit(1)


def serve(parent: Connection, other: Connection) -> None:
    kind, setup = parent.recv()
    side = kind(setup, other)
    parent.send(None)
    while True:
        try:
            name, arguments = parent.recv()
        except EOFError:
            os._exit(0)  # a library's threads may never end
        parent.send(getattr(side, name)(*arguments))


if __name__ == "__main__":
    main()
