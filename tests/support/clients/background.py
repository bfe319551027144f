"""A thread that works beside a test or a benchmark, such as a client that keeps writing."""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from typing import Self

from sentrio.testing import scale_timeout

JOIN_TIMEOUT_SECONDS = 60.0


class Background(ABC):
    """Runs :meth:`run` in a thread, from :meth:`start` to :meth:`stop` or during a with block."""

    def __init__(self) -> None:
        self.stopping = threading.Event()
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run_and_catch, daemon=True)

    @abstractmethod
    def run(self) -> None:
        """Work until ``stopping`` is set."""

    @property
    def has_failed(self) -> bool:
        """True if :meth:`run` has raised an exception, which :meth:`stop` will raise."""
        return self._error is not None

    def start(self) -> Self:
        """Start the thread."""
        self._thread.start()
        return self

    def stop(self) -> None:
        """End the thread, and raise the exception that :meth:`run` has raised, if any."""
        self._join()
        if self._error is not None:
            raise self._error
        assert not self._thread.is_alive(), f"the thread of {type(self).__name__} does not end"

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is None:
            self.stop()
            return
        self._join()
        if self._error is not None:
            # The block may have timed out only because the thread has found a wrong reply.
            raise BaseExceptionGroup("a block and its thread have failed", [error, self._error])

    def _join(self) -> None:
        self.stopping.set()
        self._thread.join(scale_timeout(JOIN_TIMEOUT_SECONDS))

    def _run_and_catch(self) -> None:
        try:
            self.run()
        except BaseException as error:
            self._error = error
