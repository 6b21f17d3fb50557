"""Sends video and sound to a small random Qwen2.5-Omni.

As a program it writes a video with a soundtrack, and a sound: python -m engines.vllm.senses FOLDER
"""

from __future__ import annotations

import base64
import json
import shutil
import sys
from pathlib import Path

import numpy as np
import torch
from transformers import AutoTokenizer, Qwen2_5OmniConfig, Qwen2_5OmniForConditionalGeneration

from serve import environment

from .. import tiny
from ..models import TOKENIZER
from .forms import FAILING, Body, alone, chat, check_served
from .lab import Lab
from .servers import Role

# vLLM needs it to decode sound. The newest releases need Python 3.12.
DECODER = "av==16.1.0"
# The model's own rate, so that vLLM needs no package to resample.
RATE = 16000
SECONDS, FRAMES, SIDE = 2, 8, 56
OPTIONS = "--max-num-batched-tokens", "1024", "--skip-mm-profiling", "--trust-request-mm-kwargs"
_TOKENS = {
    "image": "<|IMAGE|>", "video": "<|VIDEO|>", "audio": "<|AUDIO|>",
    "vision_bos": "<|vision_bos|>", "vision_eos": "<|vision_eos|>", "audio_bos": "<|audio_bos|>", "audio_eos": "<|audio_eos|>",
}  # fmt: skip
_TEMPLATE = (
    "{% for message in messages %}Look:{% for part in message['content'] %}{% if part['type'] == 'text' %}{{ part['text'] }}"
    "{% elif 'video' in part['type'] %}<|vision_bos|><|VIDEO|><|vision_eos|>{% else %}<|audio_bos|><|AUDIO|><|audio_eos|>{% endif %}"
    "{% endfor %}{% endfor %}?"
)


def served(lab: Lab) -> str:
    """A video, a sound, and a video with its soundtrack get their caches, although decode has the model in another folder."""
    here, media, path = _model(lab.scratch() / "model"), lab.scratch(), environment.overlay([DECODER])
    there = shutil.copytree(here, lab.scratch() / "model")
    lab.program(__name__, str(media), path=path)
    variables = {"PYTHONPATH": ":".join([lab.environment()["PYTHONPATH"], *map(str, path)])}
    roles = (Role(model, options=OPTIONS, environment=variables, connector=FAILING, core=core) for core, model in enumerate((here, there)))
    servers = lab.pair(*roles)
    video, sound = _inline("video", media / "video.mp4"), _inline("audio", media / "sound.wav")
    bodies = chat(video), chat(sound), chat(video, mm_processor_kwargs={"use_audio_in_video": True})
    assert len({tuple(alone(servers, body)) for body in bodies}) == len(bodies), "the answer does not depend on the media"
    for body in bodies:
        check_served(servers, body, body)
    return "a video, a sound, and a video with its soundtrack each get one cache, and the answer of one server"


def _inline(kind: str, file: Path) -> Body:
    url = f"data:{kind}/{file.suffix[1:]};base64,{base64.b64encode(file.read_bytes()).decode()}"
    return {"type": f"{kind}_url", f"{kind}_url": {"url": url}}


def _model(folder: Path) -> Path:
    """Writes the model, without the parts that speak."""
    tokenizer = AutoTokenizer.from_pretrained(TOKENIZER, extra_special_tokens={f"{name}_token": text for name, text in _TOKENS.items()})
    tokenizer.chat_template, tokenizer.pad_token = _TEMPLATE, tokenizer.eos_token
    tokenizer.save_pretrained(folder)
    ids = {name: tokenizer.convert_tokens_to_ids(text) for name, text in _TOKENS.items()}
    rope = {"rope_type": "default", "rope_theta": 10000.0, "mrope_section": [4, 6, 6]}
    thinker = {
        "text_config": tiny.COMMON | {"vocab_size": len(tokenizer), "rope_parameters": rope},
        "vision_config": {
            "depth": 2, "hidden_size": 64, "intermediate_size": 128, "num_heads": 2, "out_hidden_size": 128, "fullatt_block_indexes": [1],
            "tokens_per_second": 25,
        },
        "audio_config": {"d_model": 64, "encoder_layers": 1, "encoder_attention_heads": 2, "encoder_ffn_dim": 64, "output_dim": 128},
        "image_token_index": ids["image"], "video_token_index": ids["video"], "audio_token_index": ids["audio"],
        "vision_start_token_id": ids["vision_bos"], "vision_end_token_id": ids["vision_eos"],
        "audio_start_token_id": ids["audio_bos"], "audio_end_token_id": ids["audio_eos"], "tie_word_embeddings": False,
    }  # fmt: skip
    torch.manual_seed(0)
    model = Qwen2_5OmniForConditionalGeneration(Qwen2_5OmniConfig(thinker_config=thinker, enable_audio_output=False))
    for weights in model.parameters():
        if weights.ndim > 1:  # with the default's small weights, media would hardly change an answer
            weights.data.normal_(0, 0.2)
    model.save_pretrained(folder)
    processor = {
        "processor_class": "Qwen2_5OmniProcessor", "image_processor_type": "Qwen2VLImageProcessor", "patch_size": 14, "merge_size": 2,
        "temporal_patch_size": 2, "min_pixels": 3136, "max_pixels": 50176, "image_mean": [0.5] * 3, "image_std": [0.5] * 3,
        "feature_extractor_type": "WhisperFeatureExtractor", "feature_size": 128, "sampling_rate": RATE, "return_attention_mask": True,
    }  # fmt: skip
    (folder / "preprocessor_config.json").write_text(json.dumps(processor))
    return folder


def _write_noise(file: Path, codec: str, frames: int) -> None:
    """Writes a sound, and a video beside it unless frames is 0."""
    import av  # only the program has it on its path

    chance = np.random.default_rng(frames)
    with av.open(str(file), "w") as container:
        track = container.add_stream(codec, RATE, layout="mono")
        if frames:
            video = container.add_stream("libx264", frames // SECONDS, width=SIDE, height=SIDE)
            for pixels in chance.integers(0, 256, (frames, SIDE, SIDE, 3), np.uint8):
                container.mux(video.encode(av.VideoFrame.from_ndarray(pixels, "rgb24")))
            container.mux(video.encode())
        sound = av.AudioFrame.from_ndarray(chance.integers(-9000, 9000, (1, SECONDS * RATE), np.int16), "s16", "mono")
        sound.sample_rate = RATE
        container.mux([*track.encode(sound), *track.encode()])


if __name__ == "__main__":
    _write_noise(Path(sys.argv[1]) / "video.mp4", "aac", FRAMES)
    _write_noise(Path(sys.argv[1]) / "sound.wav", "pcm_s16le", frames=0)
