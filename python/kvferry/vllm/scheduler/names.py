"""Tells from their names which requests belong to one HTTP request. vLLM makes one for each sample of each prompt."""

from __future__ import annotations

import re
from dataclasses import dataclass

# [SAMPLE_]NAME, where a completion's NAME is cmpl-ID-PROMPT, followed by eight random digits unless they are turned off.
_SAMPLE = re.compile(r"^[0-9]+_")
_PROMPT = re.compile(r"(cmpl-.*)-([0-9]{1,7})(-[0-9a-f]{8})?", re.DOTALL)
# A response's NAME is ID_ROUND, with the same random digits. Each call of a tool on the server begins a round with a longer prompt.
_LATER_ROUND = re.compile(r"_[1-9][0-9]*(-[0-9a-f]{8})?\Z")


@dataclass(frozen=True)
class Place:
    """A request's place in its HTTP request."""

    prompt: str  # equal for all samples of one prompt
    batch: str = ""  # equal for all prompts of a list; "": unknown
    is_first: bool = True  # routers pass on the parameters of only the first prompt
    is_sample: bool = False  # the prompt has several


def place(name: str, numbers_prompts: bool, has_rounds: bool = False) -> Place:
    """Returns the place that a request's name shows.

    numbers_prompts: see `Setup`.
    has_rounds: the request belongs to a response. Clients choose IDs, so the name alone does not show that.
    """
    if has_rounds and _LATER_ROUND.search(name):
        return Place(name, batch=name, is_first=False)
    prompt = _SAMPLE.sub("", name)
    found = _PROMPT.fullmatch(prompt) if numbers_prompts else None
    batch, is_first = (found[1], not int(found[2])) if found else ("", True)
    return Place(prompt, batch, is_first, prompt != name)
