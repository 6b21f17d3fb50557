"""Checks the system and Python's version before anything is imported that an older Python cannot read."""

import platform
import sys

# The versions for which SGLang has wheels.
OLDEST, NEWEST = (3, 11), (3, 13)

if platform.system() != "Linux":
    sys.exit(f"make serve: system: got {platform.system()}, want Linux")
if not OLDEST <= sys.version_info[:2] <= NEWEST:
    wanted = "{}.{} to {}.{}".format(*OLDEST, *NEWEST)
    sys.exit(f"make serve: Python: got {platform.python_version()}, want {wanted} for SGLang. Name one with make serve PYTHON=python3.12")

from .run import main  # noqa: E402

sys.exit(main())
