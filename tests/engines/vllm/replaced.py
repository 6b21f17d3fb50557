"""A vLLM server whose checkpoint is replaced while it starts."""

from __future__ import annotations

from dataclasses import replace

from .. import links
from .lab import Lab
from .tiny_pairs import check_moved, fresh


def moved_link(lab: Lab) -> str:
    """A server exits if the link to its checkpoint moves during the start. It serves after another start from that link."""
    model = lab.tiny("llama")
    link = links.to(lab.tiny("llama", 1).folder, lab.scratch())
    decode = replace(lab.tiny_role("llama", core=1), model=link)
    refusal = links.check_exit(lab.launch("moved", "decode", decode).process, "Initializing a V1 LLM engine", link, model.folder)
    check_moved(model, lab.pair(lab.tiny_role("llama"), decode), asked := fresh())
    return f"{refusal}; after another start, {len(asked)} caches arrive"
