"""Checks the system and Python's version before anything is imported that an older Python cannot read."""

import platform
import sys

if platform.system() != "Linux":
    sys.exit(f"make serve: system: got {platform.system()}, want Linux")

from . import interpreter

interpreter.enter("make serve", "serve")

from .run import main  # noqa: E402

sys.exit(main())
