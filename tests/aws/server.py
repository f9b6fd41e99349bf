"""moto at a port."""

import sys
import threading

from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug.serving import run_simple

MOTO = DomainDispatcherApplication(create_backend_app)
LOCK = threading.Lock()


def one_at_a_time(environ, start_response):
    """moto is not thread-safe: concurrent requests corrupt the lines of its recording."""
    with LOCK:
        return MOTO(environ, start_response)


if __name__ == "__main__":
    run_simple("127.0.0.1", int(sys.argv[1]), one_at_a_time, threaded=True)
