"""The libraries and their settings. For host memory, those of NIXL and Mooncake are the fastest that were found."""

from __future__ import annotations

import os
from dataclasses import dataclass, field, replace
from pathlib import Path

from kvferry.selftest import nodes

from . import sides
from .network import DEVICE


@dataclass(frozen=True)
class Library:
    side: type[sides.Side]
    variables: dict[str, str] = field(default_factory=dict)

    def having(self, **variables: str) -> Library:
        return replace(self, variables=self.variables | variables)


MAPPED = Library(sides.MappedKVFerry)
RING = Library(sides.KVFerry)

# Over TCP, NIXL's writes are faster than its reads. On one host it reads the other process's memory.
NIXL_TCP = Library(sides.NixlWrite).having(
    UCX_TLS="tcp,self", UCX_NET_DEVICES=DEVICE, UCX_TCP_TX_SEG_SIZE="128k", UCX_TCP_RX_SEG_SIZE="128k", NIXL_LOG_LEVEL="ERROR"
)
NIXL_ONE_HOST = Library(sides.NixlRead, NIXL_TCP.variables).having(UCX_TLS="tcp,self,posix,sysv,cma")
NIXL_ONE_HOST_WRITE = Library(sides.NixlWrite, NIXL_ONE_HOST.variables)

MOONCAKE = Library(sides.Mooncake).having(
    MC_FORCE_TCP="1",
    MC_TCP_ENABLE_CONNECTION_POOL="1",
    MC_TCP_LANES_PER_PEER="16",
    MC_TCP_SLICE_SIZE="1048576",
    MC_LOG_LEVEL="ERROR",
    GLOG_minloglevel="2",
)

# For caches on GPUs, on loopback. On one host NIXL and Mooncake copy from GPU to GPU by CUDA's IPC.
GPU_RING = RING.having(KVFERRY_PATHS="ring")
GPU_PEER = RING.having(KVFERRY_PATHS="peer")
GPU_TCP = RING.having(KVFERRY_PROVIDERS="tcp")
GPU_NIXL_READ = Library(sides.NixlRead).having(UCX_NET_DEVICES="lo", NIXL_LOG_LEVEL="ERROR")
GPU_NIXL_WRITE = Library(sides.NixlWrite, GPU_NIXL_READ.variables)
GPU_NIXL_BATCH = GPU_NIXL_WRITE.having(NIXL_UCX_SGL_ENABLE="1")  # posts all pieces of a write in one call of the driver
GPU_NIXL_TCP_WRITE = NIXL_TCP.having(UCX_TLS="tcp,cuda_copy,self", UCX_NET_DEVICES="lo")
GPU_NIXL_TCP_READ = Library(sides.NixlRead, GPU_NIXL_TCP_WRITE.variables)
GPU_MOONCAKE = Library(sides.MooncakeByIpc).having(MC_INTRANODE_NVLINK="1", MC_LOG_LEVEL="ERROR", GLOG_minloglevel="2")

# These could take a library off its fastest path. With torch's expandable segments, a pool has no handle for CUDA's IPC.
_SETTINGS = "UCX_", "NIXL_", "MC_", "PYTORCH_CUDA_ALLOC_CONF", "PYTORCH_ALLOC_CONF"


def without_settings(folder: Path) -> dict[str, str]:
    """Returns the user's variables without any library's settings. So nodes also join none of the user's clusters."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(_SETTINGS)}
    return nodes.isolated(kept, folder, inherited=())
