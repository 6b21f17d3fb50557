"""The forms in which routers give a server a request with an image, and the answer that transformers gives to it."""

from __future__ import annotations

import base64
import io
import json
import random
import secrets
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from transformers import AutoModelForImageTextToText, AutoProcessor

from ..models import ANSWER_TOKENS
from ..vision import TEXT

# In pixels. Each has 24 tokens, which fill a page. An image that is one token high shifts no position, as in a model without M-RoPE.
USUAL, WIDE, FLAT = (168, 112), (336, 56), (672, 28)

Form = dict[str, object]


class Picture:
    """An image of noise in the prompt `vision.TEXT`, for the model of `vision.make`."""

    def __init__(self, model: Path, seed: int, size: tuple[int, int] = USUAL) -> None:
        self._image = Image.frombytes("RGB", size, random.Random(seed).randbytes(size[0] * size[1] * 3))
        processor: Any = AutoProcessor.from_pretrained(model)
        self._inputs = processor(text=[TEXT], images=[self._image], return_tensors="pt")
        self._model: Any = AutoModelForImageTextToText.from_pretrained(model, dtype=torch.float32).eval()

    def answer(self, count: int = ANSWER_TOKENS) -> list[int]:
        """Returns the most probable tokens after the prompt."""
        with torch.no_grad():
            tokens = self._model.generate(**self._inputs, max_new_tokens=count, do_sample=False, eos_token_id=None)
        return [int(token) for token in tokens[0, -count:]]

    def whole(self) -> Form:
        """Returns the request as a client sends it."""
        self._image.save(file := io.BytesIO(), "PNG")
        return {"input_ids": None, "text": TEXT, "image_data": f"data:image/png;base64,{base64.b64encode(file.getvalue()).decode()}"}

    def tokens(self) -> Form:
        """Returns what SMG gives decode by gRPC."""
        return {"input_ids": self._inputs["input_ids"][0].tolist()}

    def embeddings(self) -> Form:
        """Returns what Dynamo gives prefill, after its encode worker has seen the image."""
        with torch.no_grad():
            rows = self._model.model.visual(self._inputs["pixel_values"], grid_thw=self._inputs["image_grid_thw"]).pooler_output
        return self._processed(precomputed_embeddings=rows.tolist())

    def grid(self) -> Form:
        """Returns what Dynamo then gives decode."""
        return self._processed(hash=secrets.randbits(62))

    def _processed(self, **fields: object) -> Form:
        """Dynamo calls the engine in its own process, with tensors. site/sitecustomize.py makes such an item of this text."""
        item = {"format": "processor_output", "modality": "IMAGE", "image_grid_thw": self._inputs["image_grid_thw"].tolist(), **fields}
        return self.tokens() | {"image_data": json.dumps(item)}
