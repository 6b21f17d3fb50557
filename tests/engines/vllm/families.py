"""Folders with tokenizers of the classes that the large models have. Only gpt-oss and Mistral have their real vocabularies."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import mistral_common
import torch
from tokenizers import Tokenizer
from transformers import AutoConfig, AutoModelForCausalLM, AutoTokenizer

from ..models import TOKENIZER
from .conversations import TEMPLATE

# By family, vLLM's --tokenizer-mode.
MODES = {
    "plain": "hf", "deepseek_v32": "deepseek_v32", "deepseek_v4": "deepseek_v4", "deepseek_v41": "deepseek_v41", "kimi_k2": "hf",
    "kimi_k3": "kimi_k3", "qwen4": "qwen4", "mistral": "mistral", "gpt_oss": "hf",
}  # fmt: skip
WITH_OWN_PYTHON = ("kimi_k2", "kimi_k3", "qwen4")
TOKENIZER_CONFIG = {"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": "<|im_end|>", "chat_template": TEMPLATE}

_TEKKEN = Path(mistral_common.__file__).parent / "data/tekken_240911.json"
_WORDS = 131072
_DEEPSEEKS_MARKS = [f"<\uff5c{name}\uff5c>" for name in ("User", "Assistant", "System", "begin▁of▁sentence", "end▁of▁sentence")]

# Like Kimi's: transformers' Python backend around tiktoken.
_TIKTOKEN = """
import tiktoken
from tiktoken.load import load_tiktoken_bpe
from transformers import PreTrainedTokenizer
from .chat import pieces

class Own(PreTrainedTokenizer):
    vocab_files_names = {"vocab_file": "tiktoken.model"}
    def __init__(self, vocab_file, **more):
        ranks = load_tiktoken_bpe(vocab_file)
        marks = {"<|im_start|>": len(ranks), "<|im_end|>": len(ranks) + 1}
        self.model = tiktoken.Encoding("own", pat_str=PATTERN, mergeable_ranks=ranks, special_tokens=marks)
        self.numbers = {word.decode("latin-1"): at for word, at in ranks.items()} | marks
        self.words = {at: word for word, at in self.numbers.items()}
        super().__init__(**more)
    vocab_size = property(lambda self: len(self.numbers))
    def get_vocab(self): return self.numbers
    def _tokenize(self, text, **more): return [self.words[at] for at in self.model.encode(text, allowed_special="all")]
    def _convert_token_to_id(self, word): return self.numbers[word]
    def _convert_id_to_token(self, at): return self.words.get(at, "")
    def convert_tokens_to_string(self, words): return "".join(words).encode("latin-1").decode(errors="replace")
    def piece(self, text, is_mark): return self.model.encode(text, allowed_special="all") if is_mark else self.model.encode_ordinary(text)
"""
_FAST = """
from transformers import TokenizersBackend
from .chat import pieces

class Own(TokenizersBackend):
    def piece(self, text, is_mark): return self.encode(text, add_special_tokens=False, split_special_tokens=not is_mark)
"""
# An encoder of chats, in which a user's text has no special tokens.
_ENCODER = """    def apply_chat_template(self, conversation, tools=None, tokenize=False, thinking=True, enable_thinking=True, **more):
        head = [tools, thinking, enable_thinking, more.get("response_format"), more.get("tool_choice")]
        return [at for one in pieces(conversation, head) for at in self.piece(*one)]
"""
_CHAT = """
import json
def pieces(conversation, head):
    yield json.dumps(head), False
    for one in conversation:
        yield "<|im_start|>" + one["role"], True
        content = one.get("content") or ""
        yield content if isinstance(content, str) else "".join(part["text"] for part in content), False
        yield json.dumps(one.get("tool_calls") or ""), False
        yield "<|im_end|>", True
"""


def make(family: str, folder: Path) -> None:
    """Writes a model without weights."""
    folder.mkdir()
    model = {"architectures": ["LlamaForCausalLM"], "model_type": "llama", "vocab_size": 201088, "max_position_embeddings": 1 << 18}
    (folder / "config.json").write_text(json.dumps(model))
    if family == "mistral":
        shutil.copy(_TEKKEN, folder / "tekken.json")
        return
    config: dict[str, object] = dict(TOKENIZER_CONFIG)
    _write_tiktoken(family, folder) if family.startswith("kimi") else _write_fast(family, folder)
    if family in WITH_OWN_PYTHON:
        (folder / "chat.py").write_text(_CHAT)
        config |= {"tokenizer_class": "Own", "auto_map": {"AutoTokenizer": ["own.Own", "own.Own" if family == "qwen4" else None]}}
    (folder / "tokenizer_config.json").write_text(json.dumps(config))


def add_weights(folder: Path, kind: str = "llama", **settings: int) -> Path:
    """Writes a model of one layer for a folder's tokenizer. Its attention is so sharp that an answer depends on the whole prompt."""
    words = Tokenizer.from_file(str(folder / "tokenizer.json")).get_vocab_size()
    shape = dict.fromkeys(("hidden_size", "intermediate_size", "head_dim"), 32)
    shape |= dict.fromkeys(("num_hidden_layers", "num_attention_heads", "num_key_value_heads"), 1)
    config = AutoConfig.for_model(kind, vocab_size=words, max_position_embeddings=1 << 18, initializer_range=0.3, **shape, **settings)
    torch.manual_seed(0)
    AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    return folder


def _write_tiktoken(family: str, folder: Path) -> None:
    tekken = json.loads(_TEKKEN.read_text())
    (folder / "tiktoken.model").write_text("".join(f"{one['token_bytes']} {one['rank']}\n" for one in tekken["vocab"][: _WORDS // 8]))
    (folder / "own.py").write_text(f"PATTERN = {tekken['config']['pattern']!r}\n" + _TIKTOKEN + _ENCODER * (family == "kimi_k3"))


def _write_fast(family: str, folder: Path) -> None:
    fast = AutoTokenizer.from_pretrained(TOKENIZER).backend_tokenizer
    marks = [*_DEEPSEEKS_MARKS, "<think>", "</think>", "\uff5cDSML\uff5c"] if family.startswith("deepseek") else []
    fast.add_special_tokens(["<|im_start|>", "<|im_end|>", *marks])
    fast.save(str(folder / "tokenizer.json"))
    if family == "qwen4":
        (folder / "own.py").write_text(_FAST + _ENCODER)


def change_vocabulary(folder: Path) -> None:
    """Gives a folder's tokenizer other tokens for the same text."""
    if (folder / "tokenizer.json").exists():
        saved = json.loads((folder / "tokenizer.json").read_text())
        saved["model"]["merges"] = saved["model"]["merges"][:-9000]
        (folder / "tokenizer.json").write_text(json.dumps(saved))
    elif (folder / "tekken.json").exists():
        saved = json.loads((folder / "tekken.json").read_text())
        saved["config"]["pattern"] = r"\s+|\S+"
        (folder / "tekken.json").write_text(json.dumps(saved))
    else:
        lines = (folder / "tiktoken.model").read_text().splitlines(keepends=True)
        (folder / "tiktoken.model").write_text("".join(lines[:-9000]))


def change_module(folder: Path) -> None:
    """Changes a module that a model's own tokenizer imports."""
    (folder / "chat.py").write_text(_CHAT.replace('+ one["role"]', '+ one["role"].upper()'))
