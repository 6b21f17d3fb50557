"""Stands in for the two compiled kernels of vLLM's FLASH_ATTN."""

import torch

from .kernels import queue


def _store(key, value, keys, values, slots, *_):
    (tokens,) = (slots >= 0).nonzero(as_tuple=True)
    where = slots[tokens] // keys.shape[1], slots[tokens] % keys.shape[1]
    keys[where], values[where] = key[tokens], value[tokens]


def _attend(out, query, keys, values, starts, lengths, tables, scale, window):
    for begin, end, length, table in zip(starts.tolist(), starts[1:].tolist(), lengths.tolist(), tables):
        if begin < end and length:
            tokens = torch.arange(max(0, length - (end - begin) - window) if window >= 0 else 0, length)
            rows = [cache[table[tokens // keys.shape[1]], tokens % keys.shape[1]].transpose(0, 1) for cache in (keys, values)]
            back = torch.arange(length - (end - begin), length)[:, None] - tokens
            mask = (back >= 0) & (back <= (window if window >= 0 else length))
            found = torch.nn.functional.scaled_dot_product_attention(query[begin:end].transpose(0, 1), *rows, mask, scale=scale, enable_gqa=True)
            out[begin:end] = found.transpose(0, 1)


def _varlen(query, keys, values, out, starts, _, lengths, pad, tables, alibi, *rest):
    _, _, dropout, scale, _, causal, window, _, softcap, *_ = rest
    assert causal and pad is alibi is None and not (dropout or softcap), "only plain causal attention has a stand-in"
    queue(_attend, out, query, keys, values, starts, lengths, tables, scale, window)
    return [out, out.new_empty(0)]


def flash_attention(backend):
    backend.FlashAttentionBackend.supported_dtypes.append(torch.float32)  # so that tokens can be compared
    torch.library.impl("_C_cache_ops::reshape_and_cache_flash", "CUDA", lambda *args: queue(_store, *args))
    torch.library.impl("_vllm_fa2_C::varlen_fwd", "CUDA", _varlen)
