"""Replaces torch's compiled CUDA kernels: each is queued on its stream, and later runs as the CPU kernel of the same operator.

A queued kernel holds addresses and no tensors, so torch's caching allocator reuses memory as early as it does on a GPU.
"""

import atexit
import ctypes
import functools
import itertools
import threading
import traceback
import warnings
from typing import NamedTuple

import torch

aten = torch.ops.aten
CPU, META = torch.device("cpu"), torch.device("meta")

runtime = ctypes.CDLL("libcuda.so.1")
runtime.lab_next.restype = runtime.lab_shadow.restype = runtime.lab_arena.restype = ctypes.c_int64
runtime.lab_launch.argtypes = ctypes.c_void_p, ctypes.c_int, ctypes.c_int64
ARENA, SHADOW = runtime.lab_arena(), runtime.lab_shadow()

# torch's own CUDA code for these launches no kernel.
KEPT = {"empty", "empty_strided", "resize_", "set_", "is_set_to", "record_stream", "_local_scalar_dense", "is_pinned", "_pin_memory"}
KEPT |= {"_efficientzerotensor", "_reshape_alias"}
INDEXING = {"index", "index_put_", "_index_put_impl_"}

_queued, _captured = {}, {}
_numbers = itertools.count(1)
_shapes = {}
_library = None


class Place(NamedTuple):
    """Where a tensor's elements are."""

    address: int
    shape: tuple
    strides: tuple
    dtype: torch.dtype

    @classmethod
    def of(cls, tensor):
        return cls(tensor.data_ptr(), tuple(tensor.shape), tensor.stride(), tensor.dtype)

    def on(self, device):
        """Returns a tensor over these bytes, which does not own them."""
        if not all(self.shape):
            return torch.empty(self.shape, dtype=self.dtype, device=device)
        length = (1 + sum((size - 1) * stride for size, stride in zip(self.shape, self.strides))) * self.dtype.itemsize
        address = self.address + SHADOW * (ARENA <= self.address < ARENA + SHADOW)
        storage = torch._C._construct_storage_from_data_pointer(address, device, length)
        return torch.empty(0, dtype=self.dtype, device=device).set_(storage, 0, self.shape, self.strides)


def mapped(pinned):
    """Returns a CUDA tensor over pinned host memory."""
    found = Place.of(pinned).on(torch.device("cuda", torch.cuda.current_device()))
    found.untyped_storage().owner = pinned
    return found


def launch(run, device=None):
    """Queues a function on the current stream of a device."""
    index = torch.cuda.current_device() if device is None else device.index
    _queued[number := next(_numbers)] = run
    error = runtime.lab_launch(torch._C._cuda_getCurrentRawStream(index), index, number)
    if error == -1:
        _captured[number] = _queued.pop(number)
    elif error:
        raise RuntimeError("CUDA error: unspecified launch failure")


def _serve():
    broken = False  # after an error a GPU runs nothing more
    with torch.inference_mode():
        while number := runtime.lab_next():
            try:
                if not broken:
                    (_captured.get(number) or _queued.pop(number))()
            except Exception:
                traceback.print_exc()
                runtime.lab_break()
                broken = True


def _start():
    thread = threading.Thread(target=_serve, name="simulated_gpu", daemon=True)
    thread.start()
    atexit.register(lambda: (runtime.lab_stop(), thread.join()))


def _map(change, value):
    if type(value) in (list, tuple):
        return tuple(_map(change, item) for item in value)
    return change(value)


def _leaves(value):
    return [leaf for item in value for leaf in _leaves(item)] if type(value) in (list, tuple) else [value]


def _placed(value):
    """Returns what a queued kernel keeps of an argument."""
    if isinstance(value, torch.Tensor):
        return Place.of(value) if value.is_cuda else value.clone()
    return None if isinstance(value, torch.Generator) else CPU if isinstance(value, torch.device) else value


def _host(value):
    return value.on(CPU) if isinstance(value, Place) else value


def _shape(value):
    if isinstance(value, torch.Tensor):
        return Place(value.is_cuda, tuple(value.shape), value.stride(), value.dtype)
    return None if isinstance(value, torch.Generator) else META if isinstance(value, torch.device) else value


def _meta(value):
    if not isinstance(value, Place):
        return value
    return torch.empty_strided(value.shape, value.strides, dtype=value.dtype, device=META if value.address else CPU)


def queue(function, *args):
    """Queues a function that takes CPU tensors in place of the CUDA tensors among its arguments."""
    placed = _map(_placed, args)
    launch(lambda: function(*_map(_host, placed)), args[0].device)


def _results(op, args, options):
    """Returns the shapes of an operator's results, or None if they depend on the data."""
    shapes = _map(_shape, (args, tuple(options.values())))
    key = (op, shapes, tuple(options), tuple(map(type, _leaves(shapes))))
    if key not in _shapes:
        args, values = _map(_meta, shapes)
        try:
            _shapes[key] = _map(_shape, op(*args, **dict(zip(options, values))))
        except (NotImplementedError, RuntimeError):  # if the call is wrong, the CPU kernel raises too
            _shapes[key] = None
    return _shapes[key]


def call(op, *args, **options):
    """Does what the CUDA kernel of an operator does."""
    with torch._C.DisableTorchFunction():
        schema = op._schema
        name = schema.name.partition("::")[2]
        if name in INDEXING:
            args = (args[0], [index if index is None else index.to(args[0].device) for index in args[1]], *args[2:])
        tensors = [leaf for leaf in _leaves((args, tuple(options.values()))) if isinstance(leaf, torch.Tensor)]
        if not torch._C._should_allow_numbers_as_tensors(name):  # torch unwraps the 2 of `x % 2`, and does not take it back
            bare = [isinstance(value, (int, float)) and str(wanted.type) == "Tensor" for value, wanted in zip(args, schema.arguments)]
            args = tuple(torch.tensor(v, dtype=torch.result_type(tensors[0], v)) if is_bare else v for v, is_bare in zip(args, bare))
        devices = {tensor.device for tensor in tensors if tensor.is_cuda or tensor.dim()}
        if len(devices) > 1:
            raise RuntimeError(f"{op}: Expected all tensors to be on the same device, but found {sorted(map(str, devices))}")
        device = devices.pop() if devices else torch.empty(0, device=options.get("device", "cuda")).device
        outs = [options[argument.name] for argument in schema.arguments if argument.is_out]
        in_place = not outs and bool(schema.arguments) and schema.arguments[0].is_write
        shapes = () if in_place else _results(op, args, options)

        def run(placed):
            args, values = _map(_host, placed)
            return op(*args, **dict(zip(options, values)))

        if shapes is None:  # a GPU waits here too, for example in nonzero
            torch.cuda.current_stream(device).synchronize()
            found = run(_map(_placed, (args, tuple(options.values()))))
            return _map(lambda value: value.to(device) if isinstance(value, torch.Tensor) else value, found)
        for out, shape in zip(_leaves(outs), _leaves(shapes)):
            if tuple(out.shape) != shape.shape:
                out.resize_(shape.shape)
        placed = _map(_placed, (args, tuple(options.values())))
        if in_place or outs:
            launch(lambda: run(placed), device)
            return None if not schema.returns else args[0] if in_place else outs[0] if len(outs) == 1 else tuple(outs)
        results = _map(lambda s: s and torch.empty_strided(s.shape, s.strides, dtype=s.dtype, device=device), shapes)
        places = _leaves(_map(_placed, results))
        launch(lambda: [place.on(CPU).copy_(found) for place, found in zip(places, _leaves(run(placed))) if place and all(place.shape)], device)
        return results


def _copy(target, source, non_blocking=False):
    """Leaves copies between host and device to torch, which calls cudaMemcpyAsync."""
    if not isinstance(source, torch.Tensor):
        return target.fill_(source)
    if target.is_cuda and source.is_cuda:
        torch.broadcast_to(source, target.shape)  # raises if the shapes do not fit
        queue(torch.Tensor.copy_, target, source)
        return target
    if non_blocking and target.dtype != source.dtype:  # torch would convert with a compiled kernel
        source = source.to(target.dtype) if source.is_cuda else source.to(target.device, non_blocking=True)
        return _copy(target, source, True)
    return aten.copy_.default.redispatch(torch._C.DispatchKeySet(torch._C.DispatchKey.CPU), target, source, non_blocking)


def _attention(*args, **options):
    """Runs scaled_dot_product_attention as one kernel, instead of torch's choice among compiled ones."""
    query, _, value = args[:3]
    out = query.new_empty((*query.shape[:-1], value.shape[-1]))
    queue(lambda out, *args: out.copy_(aten.scaled_dot_product_attention(*args, **options)), out, *args)
    return out


def install(_):
    global _library
    _library = torch.library.Library("aten", "IMPL")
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
    torch.cuda._lazy_call(_start)
