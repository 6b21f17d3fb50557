"""Small random models that take text and chats, and their answers, which transformers computes. Real routers need a tokenizer."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from transformers import AutoConfig, AutoModelForCausalLM, AutoModelForImageTextToText, AutoTokenizer
from transformers.models.auto.image_processing_auto import AutoImageProcessor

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

    def __init__(self, folder: Path, placeholder: str = "", image_size: tuple[int, int] = (0, 0), name: str = "m") -> None:
        """Gives the model a template for chats.

        placeholder: stands for an image in a prompt; "": the model takes none. image_size: one that its processor does not change.
        name: under which servers offer it.
        """
        self.folder, self.name, self.image_size, self._placeholder = folder, name, image_size, placeholder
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
        inputs = self._with_images(prompt, images) if images else self._tokenizer([prompt], return_tensors="pt")
        with torch.no_grad():
            tokens = self._model.generate(**inputs, max_new_tokens=ANSWER_TOKENS, do_sample=False, eos_token_id=None)
        return str(self._tokenizer.decode(tokens[0, -ANSWER_TOKENS:], skip_special_tokens=True))

    def reply(self, text: str, images: Sequence[Image.Image]) -> str:
        """Returns the most probable answer to a message that has images, and then a text."""
        return self.complete(f"{self._placeholder * len(images)}{text}?", images)

    def _with_images(self, prompt: str, images: Sequence[Image.Image]) -> dict[str, Any]:
        """Returns the model's inputs. Qwen's whole processor needs torchvision, which only vLLM's servers have."""
        config = self._model.config
        pixels = AutoImageProcessor.from_pretrained(self.folder, backend="pil")(images=list(images), return_tensors="pt")
        side = config.vision_config.patch_size * getattr(config.vision_config, "spatial_merge_size", 1)
        token = self._tokenizer.convert_ids_to_tokens(config.image_token_id)
        text = self._tokenizer([prompt.replace(token, token * (math.prod(self.image_size) // side**2))], return_tensors="pt")
        if "image_grid_thw" in pixels:
            text["mm_token_type_ids"] = (text["input_ids"] == config.image_token_id).long()
        return {**text, **pixels}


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


def qwen3(folder: Path) -> Model:
    """Writes a Qwen3-VL, whose images have 48 tokens too. It takes the place of Qwen2.5-VL if SMG processes the images."""
    earlier = AutoConfig.from_pretrained(vision.make(folder))  # it leaves its tokenizer
    text = tiny.COMMON | {name: getattr(earlier.text_config, name) for name in ("vocab_size", "bos_token_id", "eos_token_id")}
    text["rope_parameters"] = earlier.text_config.rope_parameters | {"mrope_section": [6, 5, 5], "mrope_interleaved": True}
    encoder = {
        "depth": 2, "hidden_size": 64, "intermediate_size": 128, "num_heads": 2, "out_hidden_size": 128, "deepstack_visual_indexes": [0],
        "num_position_embeddings": 64, "initializer_range": 0.1,
    }  # fmt: skip
    tokens = {f"{name}_token_id": getattr(earlier, f"{name}_token_id") for name in ("vision_start", "vision_end", "image", "video")}
    config = AutoConfig.for_model("qwen3_vl", text_config=text, vision_config=encoder, tie_word_embeddings=False, **tokens)
    AutoModelForImageTextToText.from_config(config).float().save_pretrained(folder)
    processor = {
        "image_processor_type": "Qwen2VLImageProcessor", "processor_class": "Qwen3VLProcessor", "patch_size": 16, "temporal_patch_size": 2,
        "size": {"shortest_edge": 4096, "longest_edge": 65536}, "merge_size": 2, "image_mean": [0.5] * 3, "image_std": [0.5] * 3,
    }  # fmt: skip
    (folder / "preprocessor_config.json").write_text(json.dumps(processor))
    return Model(folder, QWEN_IMAGE, image_size=(256, 192))
