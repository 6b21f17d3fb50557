"""vLLM's own OffloadingConnector, whose P2P tier uses NIXL as nixl.py has tuned it. vLLM loads it in the processes of its servers."""

from vllm.distributed.kv_transfer.kv_connector.v1.offloading_connector import OffloadingConnector as OffloadingConnector

from . import nixl as nixl
