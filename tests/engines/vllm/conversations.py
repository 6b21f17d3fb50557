"""An agent's conversations, whose prose and code are those of this repository."""

from __future__ import annotations

import json
import random
from pathlib import Path
from typing import Any

_ROOT = Path(__file__).parents[3]
PROSE = [part for file in sorted(_ROOT.glob("docs/*.md")) for part in file.read_text().split("\n\n") if 150 < len(part) < 900]
_CODE = [file for file in sorted([*_ROOT.glob("actors/**/*.go"), *_ROOT.glob("python/kvferry/**/*.py")]) if file.stat().st_size > 3000]

# Its argument `dated` prints the time, so that two servers may render one request differently.
TEMPLATE = """<|im_start|>system
{% if dated %}It is {{ strftime_now('%d %H') }}.{% endif %}{{ persona or 'You help.' }}{% for one in tools or [] %}
{{ one | tojson }}{% endfor %}<|im_end|>
{% for m in messages %}<|im_start|>{{ m.role }}
{% if m.content is string %}{{ m.content | trim }}{% endif %}
{%- for call in m.tool_calls or [] %}<tool_call>{{ call.function.name }} {{ call.function.arguments | tojson }}</tool_call>
{%- endfor %}<|im_end|>
{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant
{% endif %}"""

# The flags of a server that takes these requests.
WITH_TOOLS = "--enable-auto-tool-choice", "--tool-call-parser", "hermes"

_PARAMETERS = {"type": "object", "required": ["path"], "properties": {"path": {"type": "string"}, "reason": {"type": "string"}}}
TOOLS = [
    {"type": "function", "function": {"name": name, "description": f"Lets you {name} a file.", "parameters": _PARAMETERS}}
    for name in ("read", "write", "search", "run")
]


def turn(chance: random.Random) -> list[dict[str, Any]]:
    """Returns a call of a tool, and its result."""
    file, name = chance.choice(_CODE), f"{chance.randrange(10**9):09}"  # Mistral wants nine characters
    call = {"id": name, "type": "function", "function": {"name": "read", "arguments": json.dumps({"path": file.name})}}
    text = file.read_text()
    start = chance.randrange(len(text) - 2500)
    return [
        {"role": "assistant", "content": None, "tool_calls": [call]},
        {"role": "tool", "tool_call_id": name, "content": text[start : start + chance.randrange(400, 2500)]},
    ]


def chat(characters: int, chance: random.Random) -> dict[str, Any]:
    """Returns the fields of a request with about this much text. No two have the same beginning."""
    messages: list[dict[str, Any]] = [{"role": "user", "content": f"Task {chance.random()}: {chance.choice(PROSE)}"}]
    while characters > 0:
        messages += turn(chance)
        characters -= len(messages[-1]["content"])
    return {"messages": messages, "tools": TOOLS, "tool_choice": "auto"}
