"""Replaces torch's compiled CUDA kernels: each is queued on its stream, and later runs as the CPU kernel of the same operator."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Sequence
from types import ModuleType
from typing import Any, NamedTuple

import torch

from . import collectives, kernels
from .kernels import CPU, each, on_host, placed

aten = torch.ops.aten
META = torch.device("meta")

# torch's own CUDA code for these launches no kernel.
KEPT = {"empty", "empty_strided", "resize_", "set_", "is_set_to", "record_stream", "_local_scalar_dense", "is_pinned", "_pin_memory"}
KEPT |= {"_efficientzerotensor", "_reshape_alias"}
# These take indices from the CPU.
INDEXING = {"index", "index_put_", "_index_put_impl_"}

_library = torch.library.Library("aten", "IMPL")  # the replacements last as long as it does


class _Shape(NamedTuple):
    """A tensor without its elements."""

    is_cuda: bool
    sizes: tuple[int, ...]
    strides: tuple[int, ...]
    dtype: torch.dtype


class _Operator:
    """Does what the CUDA kernel of an operator does."""

    def __init__(self, op: Any) -> None:
        schema = op._schema
        name = schema.name.partition("::")[2]
        self._op, self._indexes, self._returns = op, name in INDEXING, bool(schema.returns)
        self._outs = [argument.name for argument in schema.arguments if argument.is_out]
        self._in_place = not self._outs and bool(schema.arguments) and schema.arguments[0].is_write
        # torch unwraps the 2 of `x % 2`, and most operators do not take it back.
        takes_numbers = torch._C._should_allow_numbers_as_tensors(name)
        self._tensors_at = [] if takes_numbers else [at for at, argument in enumerate(schema.arguments) if str(argument.type) == "Tensor"]
        self._shapes: dict[Any, Any] = {}  # of the results, by those of the arguments

    def call(self, args: Sequence[Any], options: dict[str, Any]) -> Any:
        args = list(args)
        if self._indexes:
            args[1] = [index if index is None else index.to(args[0].device) for index in args[1]]
        tensors = [leaf for leaf in _leaves((args, tuple(options.values()))) if isinstance(leaf, torch.Tensor)]
        for at in self._tensors_at:
            if at < len(args) and isinstance(args[at], int | float):
                args[at] = torch.tensor(args[at], dtype=torch.result_type(tensors[0], args[at]))
        device = self._device(tensors, options)
        names, given = tuple(options), (args, tuple(options.values()))
        shapes = () if self._in_place else self._result_shapes(given, names)
        if shapes is None:  # a GPU waits here too, for example in nonzero
            torch.cuda.current_stream(device).synchronize()
            found = self._run(each(placed, given), names)
            return each(lambda value: value.to(device) if isinstance(value, torch.Tensor) else value, found)
        if not self._in_place and not self._outs:
            return self._queue_with_results(each(placed, given), names, shapes, device)
        written = [args[0]] if self._in_place else [options[name] for name in self._outs]
        for out, shape in zip(_leaves(written), _leaves(shapes), strict=False):
            if out.shape != shape.sizes:
                out.resize_(shape.sizes)
        kernels.launch(functools.partial(self._run, each(placed, given), names), device)
        if not self._returns:
            return None
        return written[0] if len(written) == 1 else tuple(written)

    def _device(self, tensors: Sequence[torch.Tensor], options: dict[str, Any]) -> torch.device:
        devices = {tensor.device for tensor in tensors if tensor.is_cuda or tensor.dim()}
        if len(devices) > 1:
            raise RuntimeError(f"{self._op}: Expected all tensors to be on the same device, but found {sorted(map(str, devices))}")
        return devices.pop() if devices else torch.empty(0, device=options.get("device", "cuda")).device

    def _result_shapes(self, given: Any, names: tuple[str, ...]) -> Any:
        """Returns the shapes of the results, or None if they depend on the data."""
        shapes = each(_shape, given)
        key = (shapes, names, tuple(map(type, _leaves(shapes))))  # 1 equals 1.0, but gives another type of result
        if key not in self._shapes:
            args, values = each(_meta, shapes)
            try:
                self._shapes[key] = each(_shape, self._op(*args, **dict(zip(names, values, strict=True))))
            except (NotImplementedError, RuntimeError):  # if the call is wrong, the CPU kernel raises too
                self._shapes[key] = None
        return self._shapes[key]

    def _queue_with_results(self, kept: Any, names: tuple[str, ...], shapes: Any, device: torch.device) -> Any:
        results = each(lambda shape: shape and torch.empty_strided(shape.sizes, shape.strides, dtype=shape.dtype, device=device), shapes)
        places = _leaves(each(placed, results))

        def run() -> None:
            for place, found in zip(places, _leaves(self._run(kept, names)), strict=True):
                if place and all(place.shape):
                    place.on(CPU).copy_(found)

        kernels.launch(run, device)
        return results

    def _run(self, kept: Any, names: tuple[str, ...]) -> Any:
        args, values = each(on_host, kept)
        return self._op(*args, **dict(zip(names, values, strict=True)))


_operator = functools.cache(_Operator)


def call(op: Any, *args: Any, **options: Any) -> Any:
    """Queues an operator on CUDA tensors, and returns its results."""
    with torch._C.DisableTorchFunction():
        return _operator(op).call(args, options)


def _leaves(value: Any) -> list[Any]:
    return [leaf for item in value for leaf in _leaves(item)] if type(value) in (list, tuple) else [value]


def _shape(value: Any) -> Any:
    if isinstance(value, torch.Tensor):
        return _Shape(value.is_cuda, value.shape, value.stride(), value.dtype)
    if isinstance(value, torch.Generator):
        return None
    return META if isinstance(value, torch.device) else value


def _meta(value: Any) -> Any:
    if not isinstance(value, _Shape):
        return value
    return torch.empty_strided(value.sizes, value.strides, dtype=value.dtype, device=META if value.is_cuda else CPU)


def _copy(target: torch.Tensor, source: Any, non_blocking: bool = False) -> torch.Tensor:
    """Leaves copies between host and device to torch, which calls cudaMemcpyAsync."""
    if not isinstance(source, torch.Tensor):
        return target.fill_(source)
    if target.is_cuda and source.is_cuda:
        torch.broadcast_to(source, target.shape)  # raises if the shapes do not fit
        kernels.queue(torch.Tensor.copy_, target, source)
        return target
    if non_blocking and target.dtype != source.dtype:  # torch would convert with a compiled kernel
        source = source.to(target.dtype) if source.is_cuda else source.to(target.device, non_blocking=True)
        return _copy(target, source, True)
    return aten.copy_.default.redispatch(torch._C.DispatchKeySet(torch._C.DispatchKey.CPU), target, source, non_blocking)


def _attention(*args: Any, **options: Any) -> torch.Tensor:
    """Runs scaled_dot_product_attention as one kernel, instead of torch's choice among compiled ones."""
    query, _, value = args[:3]
    out = query.new_empty((*query.shape[:-1], value.shape[-1]))
    kernels.queue(lambda out, *args: out.copy_(aten.scaled_dot_product_attention(*args, **options)), out, *args)
    return out


def install(_: ModuleType) -> None:
    """Replaces the CUDA kernels of all operators and collectives."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # "Overriding a previously registered kernel"
        for full in torch._C._dispatch_get_registrations_for_dispatch_key("CUDA"):
            space, _, rest = full.partition("::")
            name, _, overload = rest.partition(".")
            if space == "aten" and name not in KEPT:
                op = getattr(getattr(aten, name), overload or "default")
                if not op.is_view:
                    _library.impl(op, functools.partial(call, op), "CUDA")
        _library.impl("copy_", _copy, "CUDA")
        for key in ("CUDA", "AutogradCUDA"):
            _library.impl("scaled_dot_product_attention", _attention, key)
    collectives.install()
    torch.cuda._lazy_call(kernels.start)
