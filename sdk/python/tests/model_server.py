"""A small server with OpenAI's API. It answers with the words of the prompt, and obeys those that begin with "!"."""

import collections
import contextlib
import json
import select
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MODEL = "Acme/Tiny-1B:Q4_K"
USAGE = {"prompt_tokens": 1, "completion_tokens": 2, "total_tokens": 3}


class ModelServer(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.is_ready, self.go = f"http://127.0.0.1:{self.server_port}", True, threading.Event()
        # The jobs that have reached the server, and those that wait at "!wait".
        self.asked, self.waiting = collections.Counter(), set()
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def do_GET(self):
        self.answer(200 if self.server.is_ready else 503, {"data": [{"id": MODEL}, {"id": "private"}]})

    def do_POST(self):
        body, job = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), self.headers["X-Ciro-Job-Id"]
        self.server.asked[job] += 1
        text = body["messages"][0]["content"] if "messages" in body else ""
        if text[1:].isdigit():
            self.answer(int(text[1:]), {"error": {"message": "too long", "code": "context_length_exceeded"}})
        elif body.get("stream"):
            with contextlib.suppress(ConnectionError):
                self.stream(text.split(), job)
        else:
            calls = [{"id": "1", **tool} for tool in body.get("tools", [])]
            choice = {"text": self.path, "message": {"content": text, "tool_calls": calls}}
            self.answer(200, {"choices": [choice], "data": [{"embedding": [0.5]}], "model": self.path, "usage": USAGE})

    def answer(self, status, body):
        self.begin(status)
        self.chunk(json.dumps(body))
        self.chunk("")

    def stream(self, words, job):
        self.begin(200)
        for word in words:
            if word == "!wait":
                self.wait(job)
            elif word == "!break" and self.server.asked[job] == 1:
                return self.chunk('data: {"half')
            elif word != "!break":
                self.chunk(f"data: {json.dumps({'choices': [{'delta': {'content': word}}]})}\n\n")
        self.chunk(f"data: {json.dumps({'choices': [], 'usage': USAGE})}\n\ndata: [DONE]\n\n")
        return self.chunk("")

    def wait(self, job):
        """Until the test lets it go on, or the worker closes the connection."""
        self.server.waiting.add(job)
        while not self.server.go.wait(0.2) and not select.select([self.connection], [], [], 0)[0]:
            pass
        self.server.waiting.remove(job)

    def begin(self, status):
        self.send_response(status)
        self.send_header("Transfer-Encoding", "chunked")
        self.send_header("Connection", "close")
        self.end_headers()

    def chunk(self, text):
        self.wfile.write(f"{len(text):x}\r\n{text}\r\n".encode())
