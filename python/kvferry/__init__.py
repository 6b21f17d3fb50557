"""KVFerry for inference engines: transfers a request's KV cache from the prefill server to the decode server."""

import logging as _logging

from .client import AttachError, Engine
from .description import Component, Layer, Model, Rank, Size, Tensor
from .memory import Region
from .node import NodeError
from .pair import Pair, Reason
from .printable import Escaping as _Escaping
from .room import Cause, Held, Label, Offer, Pages, Prefill, Room, State

_logging.getLogger("kvferry").addFilter(_Escaping())  # all modules log there

__all__ = [
    "AttachError",
    "Cause",
    "Component",
    "Engine",
    "Held",
    "Label",
    "Layer",
    "Model",
    "NodeError",
    "Offer",
    "Pages",
    "Pair",
    "Prefill",
    "Rank",
    "Reason",
    "Region",
    "Room",
    "Size",
    "State",
    "Tensor",
]
