"""The messages of proto/kvferry/engine/v1/engine.proto.

The classes are built at import time from the descriptor set next to this file. Unlike generated
modules, they work with every protobuf version from 3.20 on, so installing KVFerry never changes
an engine's protobuf.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory


def _load() -> dict[str, Any]:
    """Returns the classes of all messages, by their full names."""
    files = descriptor_pb2.FileDescriptorSet.FromString(Path(__file__).with_name("engine.desc").read_bytes())
    pool = descriptor_pool.DescriptorPool()  # a private pool avoids conflicts with other packages
    for file in files.file:
        pool.AddSerializedFile(file.SerializeToString())
    names = [f"{file.package}.{message.name}" for file in files.file for message in file.message_type]
    factory: Any = message_factory
    class_of = getattr(factory, "GetMessageClass", None) or factory.MessageFactory(pool).GetPrototype  # the second: before protobuf 4.22
    return {name: class_of(pool.FindMessageTypeByName(name)) for name in names}


# This keeps every class alive. protobuf 5 and later do not, and give a thread a class that Python is collecting, which crashes the process.
_CLASSES = _load()
ToNode, ToEngine = _CLASSES["kvferry.engine.v1.ToNode"], _CLASSES["kvferry.engine.v1.ToEngine"]
