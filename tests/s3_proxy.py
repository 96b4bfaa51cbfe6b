"""Stands before an `S3Server` on loopback, to count its requests or to spoil them."""

import contextlib
import http.client
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from s3_server import S3Server

Answer = tuple[int, dict[str, str], bytes]  # status, headers and body


class Request(BaseHTTPRequestHandler):
    server: "Proxy"

    def forward(self) -> Answer:
        with contextlib.closing(http.client.HTTPConnection(self.server.real.host, self.server.real.port)) as connection:
            connection.request(self.command, self.path, self.body, dict(self.headers))
            answer = connection.getresponse()
            return answer.status, dict(answer.getheaders()), answer.read()

    def serve(self) -> None:
        with contextlib.suppress(OSError, http.client.HTTPException):
            self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.server.counts["LIST" if "list-type" in self.path else self.command] += 1
            if answer := self.server.answer(self):
                status, headers, body = answer
                self.send_response_only(status)
                for header in ({"Content-Length": str(len(body))} | headers).items():
                    self.send_header(*header)
                self.end_headers()
                self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = serve  # noqa: N815


class Proxy(ThreadingHTTPServer):
    """Replace `answer` to spoil requests. If it returns None, the client gets no answer."""

    request_queue_size = 128

    def __init__(self, real: S3Server) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.real, self.counts, self.url = real, Counter[str](), f"http://127.0.0.1:{self.server_port}"
        self.answer: Callable[[Request], Answer | None] = Request.forward
        self.environment = real.environment | dict.fromkeys(["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"], self.url)


@contextlib.contextmanager
def proxy_before(real: S3Server) -> Iterator[Proxy]:
    with Proxy(real) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
