"""A small random Qwen2.5-VL, images for it, and its expected answers."""

from __future__ import annotations

import base64
import io
import json
import random
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from transformers import AutoConfig, AutoModelForImageTextToText, AutoProcessor, AutoTokenizer

from .models import ANSWER_TOKENS, TOKENIZER

TEXT = "Look: <|vision_start|><|image_pad|><|vision_end|> What is it?"
_SPECIAL = "vision_start", "vision_end", "image_pad", "video_pad"
# Whole patches, so that no library resizes an image.
_SIZE = 168, 112


def make(folder: Path, key_value_heads: int = 2) -> Path:
    """Writes the model. It also takes the prompts of `models`."""
    tokenizer = AutoTokenizer.from_pretrained(TOKENIZER)
    tokenizer.add_special_tokens({"additional_special_tokens": [f"<|{name}|>" for name in _SPECIAL]})
    tokenizer.chat_template = "{% for message in messages %}{% for content in message['content'] %}{% endfor %}{% endfor %}" + TEXT
    tokenizer.pad_token = tokenizer.eos_token
    start, end, image, video = (tokenizer.convert_tokens_to_ids(f"<|{name}|>") for name in _SPECIAL)
    text = {
        "vocab_size": len(tokenizer), "hidden_size": 128, "intermediate_size": 256, "num_hidden_layers": 2, "num_attention_heads": 4,
        "num_key_value_heads": key_value_heads, "initializer_range": 0.3, "max_position_embeddings": 2048,
        "bos_token_id": tokenizer.bos_token_id, "eos_token_id": tokenizer.eos_token_id,
        "rope_parameters": {"rope_type": "default", "rope_theta": 10000.0, "mrope_section": [4, 6, 6]},
    }  # fmt: skip
    vision = {
        "depth": 2, "hidden_size": 64, "intermediate_size": 128, "num_heads": 2, "out_hidden_size": 128, "fullatt_block_indexes": [1],
        "initializer_range": 0.3,
    }  # fmt: skip
    config = AutoConfig.for_model(
        "qwen2_5_vl", text_config=text, vision_config=vision, tie_word_embeddings=False,
        vision_start_token_id=start, vision_end_token_id=end, image_token_id=image, video_token_id=video,
    )  # fmt: skip
    torch.manual_seed(0)
    AutoModelForImageTextToText.from_config(config).float().save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    processor = {
        "image_processor_type": "Qwen2VLImageProcessor", "processor_class": "Qwen2_5_VLProcessor", "min_pixels": 3136, "max_pixels": 50176,
        "patch_size": 14, "temporal_patch_size": 2, "merge_size": 2, "image_mean": [0.5] * 3, "image_std": [0.25] * 3,
    }  # fmt: skip
    (folder / "preprocessor_config.json").write_text(json.dumps(processor))
    return folder


def image(seed: int) -> bytes:
    """Returns a PNG file of noise."""
    file = io.BytesIO()
    Image.frombytes("RGB", _SIZE, random.Random(seed).randbytes(_SIZE[0] * _SIZE[1] * 3)).save(file, "PNG")
    return file.getvalue()


def inline(seed: int) -> str:
    """Returns an image as a data URL."""
    return f"data:image/png;base64,{base64.b64encode(image(seed)).decode()}"


def expanded(folder: Path, seed: int) -> str:
    """Returns TEXT with a placeholder for each token of an image, as a client that runs the processor sends it."""
    return str(AutoProcessor.from_pretrained(folder).decode(_inputs(folder, seed)["input_ids"][0]))


def _inputs(folder: Path, seed: int) -> Any:
    """Returns what the model's processor makes of TEXT with an image."""
    processor: Any = AutoProcessor.from_pretrained(folder)
    return processor(text=[TEXT], images=[Image.open(io.BytesIO(image(seed)))], return_tensors="pt")


def answer(folder: Path, seed: int) -> list[int]:
    """Returns the most probable tokens after TEXT with an image, computed by transformers."""
    model = AutoModelForImageTextToText.from_pretrained(folder, dtype=torch.float32).eval()
    with torch.no_grad():
        tokens = model.generate(**_inputs(folder, seed), max_new_tokens=ANSWER_TOKENS, do_sample=False, eos_token_id=None)
    return [int(token) for token in tokens[0, -ANSWER_TOKENS:]]
