"""Follows a server's weights through the calls that can change them."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ...weights import Weights, of_files
from ..versions import KEEP_WEIGHTS

log = logging.getLogger("kvferry")


@dataclass(frozen=True)
class Checkpoint:
    """Where vLLM loads weights from. The fields have the names of vLLM's settings."""

    model: str
    revision: str | None = None
    download_dir: str | None = None
    load_format: str = "auto"

    @classmethod
    def of(cls, config: Any) -> Checkpoint:
        """Returns the checkpoint that a server starts with. config: VllmConfig."""
        model, load = config.model_config, config.load_config
        return cls(model.model_weights or model.model, model.revision, load.download_dir, load.load_format)

    def files(self) -> str:
        """Returns the description of the weights that loading gives. The format dummy makes up weights and reads no file."""
        return of_files("dummy" if self.load_format == "dummy" else self.model, self.revision, self.download_dir)


class Updates:
    """The weights of all workers of a scheduler."""

    def __init__(self, checkpoint: Checkpoint) -> None:
        self._checkpoint = checkpoint
        self._settled = Weights(checkpoint.files())  # after the last complete update
        self.weights = self._settled
        self._is_draft = False  # the weight transfer is for the draft model, which has no part in the caches that move

    def label(self, version: str) -> None:
        """Records the version that the user has given the weights."""
        if self.weights.identity != (labelled := self._settled.labelled(version)).identity:
            self._settle(replace(labelled, epoch=labelled.epoch + 1))

    def note(self, method: object, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None, ok: bool = True) -> None:
        """Records a call on all workers. method: a name or a function, as for collective_rpc. ok: the call did not raise."""

        def argument(place: int, name: str) -> Any:
            return args[place] if place < len(args) else (kwargs or {}).get(name)

        match method:
            case str() if method in KEEP_WEIGHTS:
                pass
            case "start_draft_weight_update":
                self._is_draft |= ok
            case "update_weights" | "finish_weight_update" if self._is_draft:
                self._is_draft = ok and method == "update_weights"
            case "update_config":
                self._configure(argument(0, "overrides") if ok else {})
            case "sleep":
                if ok and argument(0, "level") == 2:  # discards the weights
                    self._unsettle()
            case "reload_weights" if ok:
                self._reload(argument(0, "weights_iterator") is None, argument(1, "weights_path"))
            case "finish_weight_update" if ok:
                self._settle(replace(self._settled.updated(), doubt=""))
            case "start_weight_update" | "update_weights" | "finish_weight_update" if not ok:
                pass  # if a transfer has started, the weights stay incomplete
            case "start_weight_update" | "update_weights" | "reload_weights" | "reset_weights":
                self._unsettle()
            case _ if not ok:  # it may have changed some weights, and the same call may succeed on the other side
                self._settle(self._settled.failed(secrets.token_hex()))
            case _:
                text = "the call of %s on the workers counts as an update of the weights: make it on both sides, or set a weight version"
                log.warning(text, method)
                self._settle(self._settled.updated())

    def _configure(self, overrides: Mapping[str, Mapping[str, Any]]) -> None:
        """Records settings that the next reload uses."""
        changed = {**overrides.get("model_config", {}), **overrides.get("load_config", {})}
        self._checkpoint = replace(self._checkpoint, **{name: changed[name] for name in vars(self._checkpoint) if name in changed})

    def _reload(self, from_files: bool, path: str | None) -> None:
        if from_files and path is not None:
            self._checkpoint = replace(self._checkpoint, model=path, revision=None)
        self._settle(self._settled.updated(self._checkpoint.files() if from_files else None))

    def _settle(self, weights: Weights) -> None:
        self.weights = self._settled = weights

    def _unsettle(self) -> None:
        """Gives incomplete weights an identity that no other server has, until an update completes."""
        if self.weights is self._settled:
            self.weights = replace(self._settled, files=f"incomplete {secrets.token_hex(8)}")
