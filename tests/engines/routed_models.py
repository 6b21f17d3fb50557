"""Small random models that take text and chats, and their answers, which transformers computes. Real routers need a tokenizer."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from transformers import AutoConfig, AutoModelForCausalLM, AutoModelForImageTextToText, AutoProcessor, AutoTokenizer

from . import tiny, vision
from .models import ANSWER_TOKENS, TOKENIZER

QWEN_IMAGE = "<|vision_start|><|image_pad|><|vision_end|>"
_TEMPLATE = (
    "{% for message in messages %}{% if message['content'] is string %}{{ message['content'] }}{% else %}"
    "{% for part in message['content'] %}{% if part['type'] == 'text' %}{{ part['text'] }}{% else %}IMAGE{% endif %}{% endfor %}"
    "{% endif %}{% endfor %}?"
)


class Model:
    """A model in a folder."""

    def __init__(self, folder: Path, placeholder: str = "", image_size: tuple[int, int] = (0, 0)) -> None:
        """Gives the model a template for chats.

        placeholder: stands for an image in a prompt; "": the model takes none. image_size: one that its processor does not change.
        """
        self.folder, self.image_size, self._placeholder = folder, image_size, placeholder
        template = _TEMPLATE.replace("IMAGE", placeholder)
        (folder / "chat_template.jinja").write_text(template)
        settings = folder / "tokenizer_config.json"
        settings.write_text(json.dumps(json.loads(settings.read_text()) | {"chat_template": template}))
        self._tokenizer = AutoTokenizer.from_pretrained(folder)
        kind: Any = AutoModelForImageTextToText if placeholder else AutoModelForCausalLM
        self._model = kind.from_pretrained(folder, dtype=torch.float32).eval()
        torch.set_num_threads(1)

    def complete(self, prompt: str, images: Sequence[Image.Image] = ()) -> str:
        """Returns the most probable text after a prompt."""
        if images:
            inputs = AutoProcessor.from_pretrained(self.folder)(text=[prompt], images=list(images), return_tensors="pt")
        else:
            inputs = self._tokenizer([prompt], return_tensors="pt")
        with torch.no_grad():
            tokens = self._model.generate(**inputs, max_new_tokens=ANSWER_TOKENS, do_sample=False, eos_token_id=None)
        return str(self._tokenizer.decode(tokens[0, -ANSWER_TOKENS:], skip_special_tokens=True))

    def reply(self, text: str, images: Sequence[Image.Image]) -> str:
        """Returns the most probable answer to a message that has images, and then a text."""
        return self.complete(f"{self._placeholder * len(images)}{text}?", images)


def for_text(kind: str, folder: Path) -> Model:
    """Writes a model of one of `tiny.KINDS`."""
    tokenizer = AutoTokenizer.from_pretrained(TOKENIZER)
    tokenizer.save_pretrained(folder)
    name, settings = tiny.KINDS[kind]
    tokens = {"vocab_size": len(tokenizer), "bos_token_id": tokenizer.bos_token_id, "eos_token_id": tokenizer.eos_token_id}
    torch.manual_seed(0)
    model = AutoModelForCausalLM.from_config(AutoConfig.for_model(name, **tiny.COMMON | settings | tokens)).float()
    if model.config.tie_word_embeddings:  # otherwise each answer repeats the prompt's last token
        model.get_input_embeddings().weight.data *= 0.05
    model.save_pretrained(folder)
    return Model(folder)


def qwen(folder: Path) -> Model:
    """Writes a Qwen2.5-VL. An image has 48 tokens, and so crosses the end of a block."""
    return Model(vision.make(folder), QWEN_IMAGE, image_size=(224, 168))
