"""Copies of a model that differ from it in one way, for the checks of servers that are other models."""

from __future__ import annotations

import json
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from safetensors.numpy import load_file, save_file

from .routed import Request, Router

# Another model has this setting.
UNLIKE = {"rms_norm_eps": 0.5}
# These change no cache of a Llama.
HARMLESS = {"max_position_embeddings": 2048, "num_nextn_predict_layers": 0, "hidden_act": "silu"}
REMEDY = "KVFERRY_UNLIKE_MODELS=1"


def copy(model: Path, above: Path, settings: Mapping[str, object] | None = None, rows: Sequence[int] = (), shards: int = 1) -> Path:
    """Writes a folder with the model's name. settings: of config.json, where None drops one. rows: of the embeddings, to train anew."""
    folder, changed = shutil.copytree(model, above / model.name), dict(settings or {})
    config = json.loads((folder / "config.json").read_text()) | changed
    (folder / "config.json").write_text(json.dumps({key: value for key, value in config.items() if changed.get(key, "kept") is not None}))
    tensors = {name: tensor.copy() for name, tensor in load_file(folder / "model.safetensors").items()}
    tensors["model.embed_tokens.weight"][list(rows)] *= -3
    (folder / "model.safetensors").unlink()
    files = {name: f"model-{at % shards}.safetensors" for at, name in enumerate(tensors)}
    for file in set(files.values()):
        save_file({name: tensor for name, tensor in tensors.items() if files[name] == file}, folder / file, {"format": "pt"})
    (folder / "model.safetensors.index.json").write_text(json.dumps({"metadata": {}, "weight_map": files}))
    return folder


def saved_again(model: Path, above: Path) -> Path:
    """Writes the same model, with other shards and other words in its configuration."""
    return copy(model, above, {"mlp_bias": None, "attention_bias": None, "transformers_version": "4.40.0", "use_cache": False}, shards=3)


def refused_behind(router: Router) -> str:
    """Raises unless a request moves no cache to a decode server that has UNLIKE, and that server's log says why."""
    answer, log = router.ask(Request("plain")), router.decode_log()
    assert not router.caches() and "rms_norm_eps of the model's configuration differs" in log and REMEDY in log, f"got {answer}"
    return f"{router.name}: no cache moves, decode names the override, and the status is {answer.status}"
