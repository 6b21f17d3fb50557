"""vLLM's own MooncakeConnector, which asks for the number of a GPU even on CPUs. vLLM loads it in the processes of its servers."""

import torch
from vllm.distributed.kv_transfer.kv_connector.v1.mooncake.mooncake_connector import MooncakeConnector as MooncakeConnector

torch.accelerator.current_device_index = lambda: 0
