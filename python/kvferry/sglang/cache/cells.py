"""The cells that the plug-in uses in SGLang's row for the first token. SGLang pads that row, and uses only its first cell.

The row travels in the room's value. A release that does not know a cell sends 0 in it, and ignores what it gets.
Prefill must set each cell for each request, because SGLang reuses rows without clearing them.
"""

from __future__ import annotations

from typing import Any

from ...plugin.unsupported import UnsupportedError

# 1 if prefill's weights were updated after it had queued the request.
UPDATED = -3
# 1 if the request's media shift the positions of later tokens at prefill, and by how much.
HAS_SHIFT, SHIFT = -2, -1
_CELLS_LEAST = 1 - UPDATED


def of(buffers: Any) -> Any:
    """Returns a writable view of the cells, by row. buffers: SGLang's MetadataBuffers."""
    cells = buffers.output_ids.numpy()
    if cells.shape[1] < _CELLS_LEAST:
        raise UnsupportedError(f"SGLang's row for the first token: got {cells.shape[1]} cells, want at least {_CELLS_LEAST}")
    return cells
