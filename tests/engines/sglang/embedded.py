"""Runs an `sglang.Engine` behind an HTTP server of its own, as verl does. It takes SGLang's flags, but the engine does not get --port."""

from __future__ import annotations

import argparse
import json
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer


def main() -> None:
    """Serves one request at a time. Any GET is a check of health, and any POST has the arguments of `Engine.generate`."""
    import sglang
    from sglang.srt.plugins import load_plugins
    from sglang.srt.server_args import prepare_server_args

    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("--port", type=int)
    own, flags = parser.parse_known_args()
    load_plugins()
    engine = sglang.Engine(server_args=prepare_server_args(flags))

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.answer({})

        def do_POST(self) -> None:
            self.answer(engine.generate(**json.loads(self.rfile.read(int(self.headers["content-length"])))))

        def answer(self, content: object) -> None:
            self.send_response(HTTPStatus.OK)
            self.end_headers()
            self.wfile.write(json.dumps(content, default=list).encode())

    HTTPServer(("127.0.0.1", own.port), Handler).serve_forever()


if __name__ == "__main__":
    main()
