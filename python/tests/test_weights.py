"""Two servers exchange a cache only if their weights are the same, whatever they are called."""

import json
import random
from dataclasses import replace

import pytest

from conftest import Pair
from kvferry import Pages, Prefill, limits
from kvferry.plugin import checkpoint, weights
from kvferry.plugin.identity import Inputs, digest
from kvferry.plugin.weights import Weights


def tensors(seed=0, layers=3, size=10_000):
    source = random.Random(seed)
    return {f"layers.{layer}.{kind}": source.randbytes(size) for layer in range(layers) for kind in ("q", "k", "mlp")}


def save(folder, named, files=1, dtype="U8"):
    """Writes safetensors files."""
    folder.mkdir(parents=True, exist_ok=True)
    for number in range(files):
        header, data = {"__metadata__": {"saved": str(folder)}}, b""
        for name in list(named)[number::files]:
            header[name] = {"dtype": dtype, "shape": [len(named[name])], "data_offsets": [len(data), len(data) + len(named[name])]}
            data += named[name]
        text = json.dumps(header).encode()
        (folder / f"model-{number}.safetensors").write_bytes(len(text).to_bytes(8, "little") + text + data)
    return str(folder)


def test_the_fingerprint_depends_on_neither_the_folder_nor_the_shards_nor_other_files(tmp_path):
    first, second = save(tmp_path / "a", tensors()), save(tmp_path / "b" / "other", tensors(), files=4)
    for name in ("pytorch_model.bin", "README.md", "._model-0.safetensors"):
        (tmp_path / "a" / name).write_bytes(b"other")
    assert weights.of_files(first) == weights.of_files(second)
    assert weights.of_files(first).startswith("files ")


@pytest.mark.parametrize("name", tensors())
def test_a_change_of_any_one_tensor_changes_the_fingerprint(tmp_path, name):
    tuned = tensors() | {name: tensors(seed=1)[name]}
    assert weights.of_files(save(tmp_path / "a" / "model", tensors())) != weights.of_files(save(tmp_path / "b" / "model", tuned))


def test_the_element_type_is_part_of_the_fingerprint(tmp_path):
    assert weights.of_files(save(tmp_path / "a", tensors())) != weights.of_files(save(tmp_path / "b", tensors(), dtype="I8"))


def test_the_tensors_of_experts_do_not_displace_those_of_attention(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "FINGERPRINT_SAMPLES", 16)
    read, sample = [], checkpoint._sample
    monkeypatch.setattr(checkpoint, "_sample", lambda span: read.append(span.name) or sample(span))
    weights.of_files(save(tmp_path, tensors() | {f"layers.0.experts.{number}.up": b"x" for number in range(500)}))
    assert len(read) == 16
    assert set(tensors()) <= set(read)


def test_an_index_chooses_the_files(tmp_path):
    plain, indexed = save(tmp_path / "a", tensors()), save(tmp_path / "b", tensors())
    (tmp_path / "b" / "consolidated.safetensors").write_bytes(b"the same weights in another form")
    index = {"weight_map": dict.fromkeys(tensors(), "model-0.safetensors")}
    (tmp_path / "b" / "model.safetensors.index.json").write_text(json.dumps(index), encoding="utf-8-sig")
    assert weights.of_files(plain) == weights.of_files(indexed)


@pytest.mark.parametrize("name", ["pytorch_model.bin", "model.gguf"])
def test_other_formats_are_sampled_throughout(tmp_path, name):
    data, found = random.Random(0).randbytes(100_000), set()
    for changed in (data, b"x" + data[1:], data[:-1] + b"x", data + b"x"):
        (tmp_path / name).write_bytes(changed)
        found.add(weights.of_files(str(tmp_path)))
        (tmp_path / "optimizer.bin").write_bytes(changed[:9])
        assert weights.of_files(str(tmp_path / name)) == weights.of_files(str(tmp_path))
    assert len(found) == 4


def test_an_adapter_is_identified_with_its_scale(tmp_path):
    found = set()
    for alpha in (8, 16):
        (tmp_path / "adapter_config.json").write_text(json.dumps({"r": 4, "lora_alpha": alpha}))
        found.add(weights.of_adapter(save(tmp_path, tensors())))
    assert len(found) == 2


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("model.safetensors", b""),
        ("model.safetensors", b"version https://git-lfs"),
        ("model.safetensors", b"\2\0\0\0\0\0\0\0[]"),
        ("model.safetensors", b'\x08\0\0\0\0\0\0\0{"a": 1}'),
        ("model.safetensors.index.json", b"[]"),
        ("model.safetensors.index.json", b'{"weight_map": {"a": 1}}'),
        ("config.json", b"{}"),
    ],
)
def test_unreadable_weights_are_compared_by_name_with_a_warning(tmp_path, caplog, name, content):
    (tmp_path / name).write_bytes(content)
    assert weights.of_files(str(tmp_path), "r1") == f"name {tmp_path.name} r1"
    assert "only the name of the weights" in caplog.text


def test_a_declared_name_takes_the_place_of_the_files_but_updates_still_count(tmp_path, monkeypatch):
    monkeypatch.setenv("KVFERRY_WEIGHTS", "ours")
    a, b = (Weights(weights.of_files(save(tmp_path / str(seed), tensors(seed)))) for seed in (0, 1))
    assert a.identity == b.identity
    assert a.updated(weights.of_files(str(tmp_path / "1"))).identity != b.identity


def test_updates_without_files_or_a_version_are_counted():
    start = Weights("files a", "default")
    assert len({start.identity, start.updated().identity, start.updated().updated().identity}) == 3
    assert start.updated().updated(version="v2").identity == start.updated(version="v2").identity != start.identity
    # A server that has loaded a checkpoint matches one that was started with it, but its earlier caches are stale.
    reloaded = Weights("files b", "default").updated().updated("files a")
    assert reloaded.identity == start.identity
    assert reloaded.epoch != start.epoch


def test_a_checkpoint_that_keeps_the_version_differs_from_the_weights_of_that_version():
    trained = Weights("files a").updated(version="v5")
    assert trained.updated("files a").identity != trained.identity


INPUTS, WEIGHTS = Inputs(digest(b"tokens")), Weights("files a")
UPDATED = WEIGHTS.updated()


def test_the_node_names_the_part_that_differs(pair: Pair):
    codes = [weights.code(each.identity).hex() for each in (WEIGHTS, UPDATED)]
    for other, text in {
        replace(INPUTS, tokens=digest(b"others")).hash(WEIGHTS): "the tokens differ",
        INPUTS.hash(UPDATED): f"the weights differ: weights {codes[0]} at prefill, {codes[1]} at decode",
        replace(INPUTS, adapter="a").hash(WEIGHTS): "the adapters differ",
        replace(INPUTS, salt="a").hash(WEIGHTS): "the cache salts differ",
        replace(INPUTS, media="a").hash(WEIGHTS): "the media differ",
    }.items():
        number = next(pair.numbers)
        prefill = pair.prefill.engine.open(number, length=4, hash=INPUTS.hash(WEIGHTS))
        decode = pair.decode.engine.receive(number, Prefill(), length=4, pages=[Pages([3])], hash=other)
        for room in (prefill, decode):
            assert room.wait(30)
            assert text in str(room.cause)
