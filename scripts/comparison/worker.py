"""The program of a library's process. It calls the methods of a Side that its parent names, until the parent hangs up."""

import os
import sys
from multiprocessing.connection import Connection


def main() -> None:
    parent, other = (Connection(int(descriptor)) for descriptor in sys.argv[1:])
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
