"""The libraries and their settings. Those of NIXL and Mooncake are the fastest that were found."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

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
