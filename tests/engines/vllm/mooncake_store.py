"""vLLM's own MooncakeStoreConnector, which records an event of a GPU even on CPUs. vLLM loads it in the processes of its servers."""

from unittest import mock

import torch
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory

MooncakeStoreConnector = KVConnectorFactory.get_connector_class_by_name("MooncakeStoreConnector")

torch.cuda.Event = mock.Mock  # a CPU has finished the step by then
