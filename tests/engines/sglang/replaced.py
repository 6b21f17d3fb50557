"""An SGLang server whose checkpoint is replaced while it starts."""

from __future__ import annotations

from dataclasses import replace

from .. import links
from .deployments import ask_all
from .lab import Lab
from .servers import launch


def moved_link(lab: Lab) -> str:
    """A server exits if the link to its checkpoint moves during the start. It serves after another start from that link."""
    usual, link = lab.usual(), links.to(lab.tuned(), lab.scratch())
    linked = replace(usual, decode_model=link)
    refusal = links.check_exit(launch(linked, "decode", lab.environment(), lab.scratch()).process, "server_args=", link, usual.model)
    return f"{refusal}; after another start, {ask_all(lab, lab.pair(linked), usual.model)}"
