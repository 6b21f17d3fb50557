"""Tests a decode server that takes only text, behind a prefill server that takes images."""

from __future__ import annotations

import base64
import io
import re
import uuid
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from safetensors.torch import load_file, save_file
from transformers import AutoTokenizer, CLIPImageProcessorPil, LlavaConfig, LlavaForConditionalGeneration, LlavaProcessor

from ..models import TOKENIZER
from . import routers
from .lab import Lab
from .servers import Role, Server
from .tiny_pairs import check_failed, fresh
from .traffic import all_moved

# An image has 64 patches, and so fills a whole block.
SIDE, PATCH = 32, 4
TEMPLATE = "<image> What is this?"


def images(lab: Lab) -> str:
    """Decode gives the answer for each image, or an error. It may recompute, which would turn the image into text."""
    model = lab.scratch()
    make(model)
    options = ("--max-num-batched-tokens", "256")
    servers = lab.pair(Role(model, options=options), Role(model, options=(*options, "--language-model-only"), core=1))
    answers = []
    for color in ("red", "blue"):
        answers.append(_chat(servers.prefill, color)["choices"][0]["token_ids"])
        sent = _chat(servers.prefill, color, max_tokens=1, kv_transfer_params=routers.TO_PREFILL)
        prompt, params = sent["prompt_token_ids"], sent["kv_transfer_params"]
        with all_moved(servers, [prompt]):
            answer = routers.decode(servers, prompt, params)
            assert answer.tokens == answers[-1], f"a {color} image: want {answers[-1]}, got {answer}"
    assert answers[0] != answers[1], "the answer does not depend on the image"
    since = len(servers.decode.log())
    check_failed(routers.decode(servers, prompt, params), servers.decode, since, "only prefill has its media")  # the cache is gone
    at_once = {"do_remote_prefill": True, "transfer_id": str(uuid.uuid4())}
    check_failed(routers.decode(servers, prompt, at_once), servers.decode, since, "placeholders without their media")
    (text,) = fresh(40)
    with all_moved(servers, [text]):
        assert routers.both(servers, text).tokens == servers.prefill.complete(text).tokens, "a prompt of text has a wrong answer"
    return "two images get their own answers; without the cache, or without prefill's answer, the request fails"


def _chat(server: Server, color: str, **fields: object) -> Any:
    file = io.BytesIO()
    Image.new("RGB", (SIDE, SIDE), color).save(file, "PNG")
    image = {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{base64.b64encode(file.getvalue()).decode()}"}}
    return server.command("/v1/chat/completions", server.sampling | {"messages": [{"role": "user", "content": [image]}]} | fields)


def make(folder: Path) -> None:
    """Writes a LLaVA with random weights."""
    tokenizer = AutoTokenizer.from_pretrained(TOKENIZER)
    tokenizer.add_special_tokens({"additional_special_tokens": ["<image>"]})
    shape = {"hidden_size": 128, "intermediate_size": 256, "num_hidden_layers": 2, "num_attention_heads": 4, "initializer_range": 0.3}
    config = LlavaConfig(
        vision_config={"model_type": "clip_vision_model", "image_size": SIDE, "patch_size": PATCH, **shape},
        text_config={"model_type": "llama", "vocab_size": len(tokenizer), **shape},
        image_token_index=tokenizer.convert_tokens_to_ids("<image>"),
    )
    torch.manual_seed(0)
    LlavaForConditionalGeneration(config).save_pretrained(folder)
    # vLLM expects the names of published checkpoints, which have one more level than transformers writes.
    file = folder / "model.safetensors"
    tensors = {
        re.sub(r"vision_tower\.(?!vision_model)", "vision_tower.vision_model.", name): t.clone() for name, t in load_file(file).items()
    }
    save_file(tensors, file, {"format": "pt"})
    pixels = CLIPImageProcessorPil(size={"shortest_edge": SIDE}, crop_size=SIDE)
    patches = {"patch_size": PATCH, "vision_feature_select_strategy": "default", "num_additional_image_tokens": 1}
    LlavaProcessor(pixels, tokenizer, chat_template=TEMPLATE, **patches).save_pretrained(folder)
