"""Waiting for a condition, and what runs while a test does."""

import contextlib
import time


def wait_for(what, condition, limit_s=60, pause_s=0.1):
    """What `condition` returns, once that is true."""
    deadline = time.monotonic() + limit_s
    while not (found := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: not within {limit_s} s")
        time.sleep(pause_s)
    return found


@contextlib.contextmanager
def running(process):
    """Anything that has `start` and `stop`."""
    try:
        process.start()
        yield process
    finally:
        process.stop()
