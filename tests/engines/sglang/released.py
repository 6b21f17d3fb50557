"""The last release of KVFerry, on an SGLang that it works with."""

from __future__ import annotations

import functools
import re
from dataclasses import replace

from .. import rolling
from . import NEEDS, VERSIONS
from .lab import Lab


@functools.cache
def software(lab: Lab) -> rolling.Software:
    """Returns the last release's package. It gets the lab's SGLang if it was tested with that, and otherwise its own newest."""
    site = rolling.install_release(lab, rolling.RELEASE)
    listed = re.findall(r"tested=\((.*)\)", (site / "kvferry" / "sglang" / "features.py").read_text())[0]
    version = next(one for one in (lab.release.version, *VERSIONS) if f'"{one}"' in listed)
    name = f"{rolling.RELEASE} on SGLang {version}"
    return replace(rolling.with_engine(lab, NEEDS, "cpu", version), name=name, site=site, commit=rolling.RELEASE)


def path(lab: Lab, own: str) -> str:
    """Returns a PYTHONPATH in which that software takes the place of the working tree."""
    old = software(lab)
    return own.replace(str(lab.site), ":".join(map(str, (old.site, *old.engine.path))))
