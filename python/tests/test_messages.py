"""protobuf 5 and later hand out the class of a nested message even while Python collects it. Its next use crashes the process."""

import gc
import subprocess
import sys
import weakref

from kvferry.client.messages import ToEngine, ToNode

# The collector releases the GIL when it frees a mapping, as it does for a tensor. It then goes on with the class.
RACE = """
import gc, mmap, threading
from kvferry.client.messages import ToEngine

gc.disable()
gc.collect()
garbage = [mmap.mmap(-1, 1 << 22, mmap.MAP_PRIVATE | mmap.MAP_POPULATE) for _ in range(50)]
garbage.append(garbage)
ToEngine().pair
del garbage
go, got = threading.Event(), []
thread = threading.Thread(target=lambda: go.wait() and got.append(ToEngine().pair))
thread.start()
go.set()
gc.collect()
thread.join()
got[0].ByteSize()
"""


def classes_in(message):
    """Yields the classes of a message and of all that it can contain."""
    yield type(message)
    for field in message.DESCRIPTOR.fields:
        if field.message_type is not None:
            value = getattr(message, field.name)
            yield from classes_in(value.add() if hasattr(value, "add") else value)


def test_no_class_of_a_message_is_ever_collected():
    classes = {one.__name__: weakref.ref(one) for root in (ToNode, ToEngine) for one in classes_in(root())}
    gc.collect()
    assert "Pair" in classes and [name for name, kept in classes.items() if kept() is None] == []


def test_a_thread_may_read_a_message_during_a_collection():
    assert subprocess.run([sys.executable, "-c", RACE], check=False).returncode == 0
