"""The structures, constants and arguments of sharing.py and links.py, against what the vendors publish."""

from __future__ import annotations

import ctypes
import re
import runpy
import subprocess
import sysconfig
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kvferry import native
from kvferry.device import gpu, links, sharing

from .. import includes
from .support import use

# `fits` takes a function, and the size of each argument. That of a pointer is negative: -1, or the size of what it points to.
PRELUDE = """
#include <cstddef>
#include <type_traits>
template <class T, class = void> constexpr bool is_complete = false;
template <class T> constexpr bool is_complete<T, decltype(void(sizeof(T)))> = true;
template <class T> constexpr bool is(long size) {
  using To = std::remove_pointer_t<T>;
  if constexpr (!std::is_pointer_v<T>) return size == sizeof(T);
  else if constexpr (std::is_void_v<To> || !is_complete<To>) return size < 0;
  else return size == -1 || -size == sizeof(To);
}
template <class R, class... T, class... S> constexpr bool fits(R (*)(T...), S... sizes) { return sizeof(R) == 4 && (is<T>(sizes) && ...); }
"""

Calls = list[tuple[str, Sequence[Any]]]


def size(argument: Any) -> int:
    if isinstance(argument, ctypes.c_void_p):
        return -1
    return -ctypes.sizeof(argument._obj) if hasattr(argument, "_obj") else ctypes.sizeof(argument)


def layout(structure: Any, name: str, *fields: str) -> dict[str, int]:
    """Returns what must be true of a C structure whose fields have these names."""
    facts = {f"sizeof({name})": ctypes.sizeof(structure)}
    for (own, _), field in zip(structure._fields_, fields, strict=True):
        facts[f"offsetof({name}, {field})"] = getattr(structure, own).offset
        facts[f"sizeof({name}().{field})"] = getattr(structure, own).size
    return facts


def check(header: str, calls: Calls, facts: Mapping[str, int]) -> None:
    """Compiles the assertions. A name that is a macro would stand for another symbol than ctypes loads."""
    lines = [f"#include <{header}>", PRELUDE, *(f"static_assert({fact} == {value});" for fact, value in facts.items())]
    for name, arguments in calls:
        lines += [f"#undef {name}", f"static_assert(fits(&{name}, {', '.join(str(size(argument)) for argument in arguments)}));"]
    command = ["g++", "-std=c++23", "-fsyntax-only", "-D__HIP_PLATFORM_AMD__", "-D__HIP_DISABLE_CPP_FUNCTIONS__", *includes(), "-xc++", "-"]
    done = subprocess.run(command, input="\n".join(lines), capture_output=True, text=True, check=False)
    assert not done.returncode, "\n".join(lines) + done.stderr


def test_the_calls_for_nvidia_fit_cuda_h(monkeypatch: pytest.MonkeyPatch) -> None:
    use("fabric")
    calls, call = [], sharing.Nvidia._call
    monkeypatch.setattr(sharing.Nvidia, "_call", lambda *given: calls.append((f"cuMem{given[1]}", given[2:])) or call(*given))
    for fabric in False, True:
        made = sharing.Nvidia(1).make(1, fabric)
        sharing.Nvidia(0).map(made.length, made.handle, made.descriptor).undo.close()
    assert len({name for name, _ in calls}) == 10
    facts = {
        "CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR": sharing.DESCRIPTOR,
        "CU_MEM_HANDLE_TYPE_FABRIC": sharing.FABRIC,
        "CU_MEM_ALLOCATION_TYPE_PINNED": sharing.PINNED,
        "CU_MEM_LOCATION_TYPE_DEVICE": sharing.ON_DEVICE,
        "CU_MEM_ACCESS_FLAGS_PROT_READ": sharing.READ,
        "CU_MEM_ACCESS_FLAGS_PROT_READWRITE": sharing.READ_WRITE,
    }
    fields = "type", "requestedHandleTypes", "location.type", "location.id", "win32HandleMetaData", "allocFlags"
    facts |= layout(sharing.Properties, "CUmemAllocationProp", *fields) | layout(sharing.Handle, "CUmemFabricHandle", "data")
    check("cuda.h", calls, facts | layout(sharing.Access, "CUmemAccessDesc", "location.type", "location.id", "flags"))


def test_the_calls_for_amd_fit_the_header_of_hip(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: Calls = []
    monkeypatch.setattr(gpu, "attempt", lambda name, *arguments: calls.append((f"hip{name}", arguments)))
    made = sharing.Amd().make(1, False)
    sharing.Amd().map(made.length, made.handle, None).undo.close()
    gpu.free_bytes()
    assert len(calls) == 5
    facts = {"hipIpcMemLazyEnablePeerAccess": sharing.WITH_PEER_ACCESS} | layout(sharing.Handle, "hipIpcMemHandle_t", "reserved")
    check("hip/hip_runtime_api.h", calls, facts)


@pytest.mark.parametrize(("prefix", "header"), [("cuda", "cuda_runtime_api.h"), ("hip", "hip/hip_runtime_api.h")])
def test_the_calls_of_the_native_thread_fit_both_runtimes(prefix: str, header: str) -> None:
    """The arguments are those of `struct gpu` in python/native/native.h, and of `gpu.Graph`."""
    number, size, pointer = ctypes.c_int(), ctypes.c_size_t(), ctypes.c_void_p()
    calls = {
        "SetDevice": [number],
        "ThreadExchangeStreamCaptureMode": [ctypes.byref(number)],
        "MemcpyAsync": [pointer, pointer, size, number, pointer],
        "GraphLaunch": [pointer, pointer],
        "EventRecord": [pointer, pointer],
        "EventSynchronize": [pointer],
        "StreamSynchronize": [pointer],
        "StreamBeginCapture": [pointer, number],
        "StreamEndCapture": [pointer, ctypes.byref(pointer)],
        "GraphInstantiateWithFlags": [ctypes.byref(pointer), pointer, size],
    }
    assert set(native.Gpu.CALLS) - set(calls) == {"GetErrorString"}
    facts = {f"{prefix}StreamCaptureModeRelaxed": 2, f"{prefix}MemcpyDefault": 4, f"sizeof(*{prefix}GetErrorString({prefix}Success))": 1}
    facts |= {f"{prefix}EventBlockingSync": gpu.BLOCKING, f"{prefix}EventDisableTiming": gpu.WITHOUT_TIMES}
    check(header, [(prefix + name, arguments) for name, arguments in calls.items()], facts)


def test_the_calls_of_nvml_fit_nvidias_bindings(monkeypatch: pytest.MonkeyPatch) -> None:
    """No package of the engines has nvml.h, but each engine has a copy of the bindings."""
    packages = Path(sysconfig.get_path("platlib"))
    (source,) = filter(Path.exists, (packages / engine / "third_party/pynvml.py" for engine in ("sglang/multimodal_gen", "vllm")))
    pynvml = SimpleNamespace(**runpy.run_path(str(source)))
    use("fabric")
    calls, call = [], links._Nvml.call
    monkeypatch.setattr(links._Nvml, "call", lambda *given: calls.append((f"nvml{given[1]}", given[2:])) or call(*given))
    assert links.of("0000:17:00.0", amd=False).domain
    theirs = re.findall(r'_nvmlGetFunctionPointer\("(\w+)"\)\s+ret = fn\((.*)\)', source.read_text())
    counts = {name: arguments.count(",") + 1 for name, arguments in theirs} | {"nvmlInit_v2": 0}  # they call nvmlInitWithFlags
    assert {(name, len(arguments)) for name, arguments in calls} <= set(counts.items())
    info = pynvml.c_nvmlGpuFabricInfoV_t
    offsets = [[getattr(structure, name).offset for name, _ in structure._fields_] for structure in (links.FabricInfo, info)]
    assert offsets[0] == offsets[1]  # their state has four bytes, and the header's has one
    assert dict(calls)["nvmlDeviceGetGpuFabricInfoV"][1]._obj.version == pynvml.nvmlGpuFabricInfo_v2
    constants = pynvml.NVML_P2P_CAPS_INDEX_NVLINK, pynvml.NVML_GPU_FABRIC_STATE_COMPLETED, pynvml.NVML_DEVICE_UUID_V2_BUFFER_SIZE
    assert constants == (links.NVLINK, links.REGISTERED, links.UUID_BYTES) and pynvml.NVML_P2P_STATUS_OK == 0
