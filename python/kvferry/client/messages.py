"""The messages of proto/kvferry/engine/v1/engine.proto.

The classes are built at import time from the descriptor set next to this file. Unlike generated
modules, they work with every protobuf version from 3.20 on, so installing KVFerry never changes
an engine's protobuf.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory


def _load() -> tuple[Any, Any]:
    files = descriptor_pb2.FileDescriptorSet.FromString(Path(__file__).with_name("engine.desc").read_bytes())
    pool = descriptor_pool.DescriptorPool()  # a private pool avoids conflicts with other packages
    for file in files.file:
        pool.AddSerializedFile(file.SerializeToString())
    found = [pool.FindMessageTypeByName("kvferry.engine.v1." + name) for name in ("ToNode", "ToEngine")]
    factory: Any = message_factory
    if hasattr(factory, "GetMessageClass"):
        to_node, to_engine = map(factory.GetMessageClass, found)
    else:  # before protobuf 4.22
        to_node, to_engine = map(factory.MessageFactory(pool).GetPrototype, found)
    return to_node, to_engine


ToNode, ToEngine = _load()
