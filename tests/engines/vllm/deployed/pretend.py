"""Makes vLLM believe that it runs on a GPU, so that its own code picks backends, block sizes and layouts.

Import this before vLLM. PRETENDED_MAKER=nvidia|amd selects the platform, and `use` one of its cards.
Compiled modules are mocks. Models are built on torch's meta device, and caches are CPU tensors with a GPU's shapes and strides.
"""

from __future__ import annotations

import functools
import gc
import importlib.abc
import importlib.machinery
import os
import sys
from collections.abc import Callable
from types import ModuleType, SimpleNamespace
from typing import Any
from unittest import mock

os.environ["CUDA_VISIBLE_DEVICES"] = os.environ["HIP_VISIBLE_DEVICES"] = ""  # vLLM then keeps Triton although it has no driver

import torch
import transformers.modeling_utils  # noqa: F401 - before the mocks exist, so that it does not find them

from kvferry.plugin import devices

AMD = os.environ["PRETENDED_MAKER"] == "amd"
# The compute capability of each card.
CARDS = (
    {"mi300x": (9, 4), "mi355x": (9, 5)}
    if AMD
    else {"h100": (9, 0), "h200": (9, 0), "a100": (8, 0), "b200": (10, 0), "gb200": (10, 0), "gb300": (10, 3)}
)
MEMORY = 140 << 30
_COMPILED = [
    *(f"vllm.{name}" for name in ("_C", "_C_stable_libtorch", "_moe_C", "_moe_C_stable_libtorch", "_rocm_C", "_flashkda_C")),
    *(f"vllm.{name}" for name in ("_flashmla_C", "_flashmla_extension_C", "_deepselect_C")),
    "vllm.third_party.fmha_sm100",
    *(f"vllm.vllm_flash_attn._vllm_fa{number}_C" for number in (2, 3)),
    *(("aiter", "flash_attn", "flydsl") if AMD else ("flashinfer", "flashinfer_cubin", "cutlass", "quack", "tokenspeed_mla")),
]
card = next(iter(CARDS))


class _Mock(ModuleType):
    __path__: list[str] = []  # noqa: RUF012
    __version__ = "0.7.6"

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        idle = dict.fromkeys(("__init__", "run", "plan"), lambda *args, **options: None)
        value: Any = type(name, (), idle) if name.endswith("Wrapper") else mock.MagicMock(name=name)
        if name.startswith("get_") and name.endswith("_bytes"):
            value.return_value = 1024
        setattr(self, name, value)
        return value


class _Finder(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        is_compiled = any(f"{name}.".startswith(f"{one}.") for one in _COMPILED)
        return importlib.machinery.ModuleSpec(name, self, is_package=True) if is_compiled else None

    def create_module(self, spec: Any) -> ModuleType:
        return _Mock(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        pass


def _properties(*args: Any, **options: Any) -> Any:
    major, minor = CARDS[card]
    return SimpleNamespace(
        major=major, minor=minor, name=card.upper(), total_memory=MEMORY, multi_processor_count=132, gcnArchName="gfx942",
        is_integrated=False,
    )  # fmt: skip


sys.meta_path.insert(0, _Finder())
sys.modules["nixl_ep"] = None  # type: ignore[assignment]  # it needs a driver
torch.cuda.get_device_properties = _properties
torch.cuda.get_device_capability = lambda *args, **options: CARDS[card]
torch.cuda.get_device_name = lambda *args, **options: card.upper()
torch.cuda._lazy_init = torch.distributed.all_reduce = lambda *args, **options: None
torch.cuda.Stream = torch.cuda.Event = torch.Event = type("Idle", (), {"__init__": lambda *args, **options: None})
torch.cuda.current_device = torch.accelerator.current_device_index = lambda: 0
torch.ops._C, torch.ops._moe_C, torch.ops._rocm_C = (_Mock(name) for name in ("_C", "_moe_C", "_rocm_C"))
_register_fake = torch.library.register_fake
torch.library.register_fake = lambda op, *args, **options: (
    (lambda function: function) if str(op).startswith(("_C", "_moe_C", "_rocm_C")) else _register_fake(op, *args, **options)
)

import vllm.platforms  # noqa: E402
from vllm.platforms.interface import DeviceCapability  # noqa: E402

if AMD:
    from vllm.platforms.rocm import RocmPlatform as Real
else:
    torch.version.cuda = "13.0"
    from vllm.platforms.cuda import NonNvmlCudaPlatform as Real


def _always(value: Callable[[], Any]) -> Any:
    return classmethod(lambda *args, **options: value())


class Platform(Real):
    """The real platform, without its questions to the driver."""

    device_type = "meta"
    get_device_capability = _always(lambda: DeviceCapability(*CARDS[card]))
    get_device_name = _always(lambda: card.upper())
    get_device_total_memory = _always(lambda: MEMORY)
    device_count = _always(lambda: 8)
    num_compute_units = _always(lambda: 132)
    is_pin_memory_available = _always(lambda: False)
    current_device = _always(lambda: "meta")
    fp8_dtype = _always(lambda: torch.float8_e4m3fnuz if card == "mi300x" else torch.float8_e4m3fn)


vllm.platforms.current_platform = Platform()
devices._SUPPORTED += (Platform.device_type,)

import vllm.triton_utils  # noqa: E402
import vllm.utils.flashinfer as flashinfer  # noqa: E402
import vllm.utils.import_utils  # noqa: E402
import vllm.v1.worker.workspace  # noqa: E402
from vllm.v1.attention.ops import cp_common  # noqa: E402

flashinfer.has_flashinfer = flashinfer.has_nvidia_artifactory = flashinfer.has_flashinfer_cubin = lambda: not AMD
cp_common.direct_cp_enabled = lambda *args, **options: False  # it probes the links between GPUs
vllm.utils.import_utils.has_deep_gemm = lambda: not AMD
vllm.v1.worker.workspace.init_workspace_manager(torch.device("meta"))


def use(name: str) -> None:
    """Switches to a card, and makes vLLM forget what it has concluded from the last one."""
    global card
    if CARDS[name] != CARDS[card]:
        for one in gc.get_objects():
            if type(one) is functools._lru_cache_wrapper and one.__module__.startswith("vllm"):
                one.cache_clear()
    card = name
    if AMD:
        _use_architecture("gfx942" if name == "mi300x" else "gfx950")


def _use_architecture(name: str) -> None:
    """Replaces what vLLM has concluded from an AMD card's architecture at its import, also in the modules that have copied it."""
    facts = {"_GCN_ARCH": name, "_ON_GFX942": name == "gfx942", "_ON_GFX950": name == "gfx950"}
    for module in [one for path, one in sys.modules.items() if path.startswith("vllm.")]:
        vars(module).update({key: value for key, value in facts.items() if key in vars(module)})


def _store(key: Any, value: Any, keys: Any, values: Any, slots: Any, kind: str, key_scale: Any, value_scale: Any) -> None:
    """Stands in for the kernel reshape_and_cache_flash. Its caches are indexed by page, row, head and element."""
    for rows, cache, scale in ((key, keys, key_scale), (value, values, value_scale)):
        if kind.startswith("fp8"):
            rows = (rows / scale.view(-1, 1)).to(torch.float8_e5m2 if kind == "fp8_e5m2" else Platform.fp8_dtype()).view(torch.uint8)
            cache = cache.view(torch.uint8)
        cache[slots // cache.shape[1], slots % cache.shape[1]] = rows


def _store_unlike(key: Any, value: Any, cache: Any, *rest: Any) -> None:
    """Stands in for the kernel that writes keys and values of unlike sizes."""
    _store(key, value, cache[..., : key.shape[2]], cache[..., key.shape[2] :], *rest)


def store_rows() -> None:
    """Gives the attention backends that are loaded a kernel that writes rows. The others write nothing, as if in an unknown order."""
    torch.ops._C_cache_ops.reshape_and_cache_flash = _store
    if triton := sys.modules.get("vllm.v1.attention.backends.triton_attn"):
        vars(triton).update(triton_reshape_and_cache_flash=_store, set_triton_ptr_range=lambda *args: None)
    for name in ("flash_attn_diffkv", "triton_attn_diffkv"):
        if backend := sys.modules.get(f"vllm.v1.attention.backends.{name}"):
            backend.triton_reshape_and_cache_flash_diffkv = _store_unlike


class NoCuda(torch.overrides.TorchFunctionMode):
    """Puts the work buffers that backends allocate on "cuda" on the meta device."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = dict(kwargs or {})
        if str(kwargs.get("device", "")).startswith("cuda"):
            kwargs["device"] = "meta"
        return func(*args, **kwargs)
