"""What decode does with NIXL's answer during a switch, if the model's configuration names no placeholder for images."""

from __future__ import annotations

import uuid
from http import HTTPStatus
from pathlib import Path

import torch
import transformers

from ..models import TOKENIZER
from ..requests import Answer, post
from . import forks, llava
from .lab import Lab
from .servers import KVFERRY, Role, Server
from .tiny_pairs import check_failed

CHAT, COMPLETIONS, RESPONSES = "/v1/chat/completions", "/v1/completions", "/v1/responses"
TEMPLATE = "{% for message in messages %}{{ message.content }} {% endfor %}"
OPTIONS = *llava.OPTIONS, "--chat-template-content-format", "string", "--skip-mm-profiling"
TEXTS = (
    (CHAT, {"messages": [{"role": "user", "content": "one two" + " three" * 20}]}),
    (COMPLETIONS, {"prompt": "four five"}),
    (COMPLETIONS, {"prompt": ["six seven", "eight"]}),
    (RESPONSES, {"input": "nine ten", "max_output_tokens": 4}),
)
LACKS = "decode may lack its media"


def unnamed(lab: Lab) -> str:
    """Decode serves each text and each image that it gets, also with media off. It fails token IDs, which may stand for an image."""
    model, connector = _blip(lab.scratch()), KVFERRY | {"kv_load_failure_policy": "fail"}
    flags = {"whole decode": OPTIONS, "text decode": (*OPTIONS, "--language-model-only")}
    with forks.running(lab, {name: Role(model, options=options, connector=connector) for name, options in flags.items()}) as fleet:
        for server in fleet.values():
            for route, body in TEXTS:
                _check_served(server, route, body)
        prompt = _check_served(fleet["whole decode"], CHAT, llava.body("red")).content["prompt_token_ids"]
        for server in fleet.values():
            for route, body, more in (COMPLETIONS, {"prompt": prompt}, {}), (*TEXTS[0], {"prompt_token_ids": prompt}):
                since = len(server.log())
                check_failed(_ask(server, route, body | {"kv_transfer_params": _of_nixl() | more}), server, since, LACKS)
    return f"{len(TEXTS)} kinds of text are served with media on and off, and so is an image; token IDs without their image fail"


def _of_nixl() -> dict[str, object]:
    return {
        "do_remote_prefill": True, "do_remote_decode": False, "remote_block_ids": [[1]], "remote_engine_id": "p",
        "remote_request_id": f"cmpl-1-0-{uuid.uuid4().hex[:8]}", "remote_host": "127.0.0.1", "remote_port": 1,
    }  # fmt: skip


def _ask(server: Server, route: str, body: dict[str, object]) -> Answer:
    return post(server.url + route, server.sampling | body | {"cache_salt": uuid.uuid4().hex})


def _check_served(server: Server, route: str, body: dict[str, object]) -> Answer:
    """Raises unless a request with NIXL's answer gets what it gets without. Returns that."""
    want, got = _ask(server, route, body), _ask(server, route, body | {"kv_transfer_params": _of_nixl()})
    assert want.status == got.status == HTTPStatus.OK and _output(got) == _output(want), f"{route}: got {got}, want {want}"
    return want


def _output(answer: Answer) -> list[object]:
    if "choices" in answer.content:
        return [choice["token_ids"] for choice in answer.content["choices"]]
    return [part["text"] for item in answer.content["output"] for part in item["content"]]


def _blip(folder: Path) -> Path:
    """Writes a BLIP-2 with random weights. As in InternVL, only the tokenizer knows its placeholder."""
    tokenizer = transformers.AutoTokenizer.from_pretrained(TOKENIZER)
    tokenizer.add_special_tokens({"additional_special_tokens": ["<image>"]})
    shape = {"hidden_size": 128, "intermediate_size": 128, "num_hidden_layers": 1, "num_attention_heads": 4, "initializer_range": 0.3}
    config = transformers.Blip2Config(
        vision_config=shape | {"image_size": llava.SIDE, "patch_size": 16},
        qformer_config=shape | {"encoder_hidden_size": shape["hidden_size"]},
        text_config=shape | {"model_type": "llama", "vocab_size": len(tokenizer), "architectures": ["LlamaForCausalLM"]},
        num_query_tokens=32,
        initializer_range=0.3,
    )
    torch.manual_seed(0)
    transformers.Blip2ForConditionalGeneration(config).save_pretrained(folder)
    pixels = transformers.BlipImageProcessor(size={"height": llava.SIDE, "width": llava.SIDE})
    tokenizer.chat_template = TEMPLATE
    transformers.Blip2Processor(pixels, tokenizer, chat_template=TEMPLATE).save_pretrained(folder)
    return folder
