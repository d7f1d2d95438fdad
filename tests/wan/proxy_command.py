"""A ProxyCommand for OpenSSH that joins it to a job through the node on this host. It needs no package.

Usage: proxy_command.py JOB [BYTES]. After BYTES it stops reading, as a client that hangs.
"""
import os
import socket
import sys
import threading

BINARY, CLOSE, PING, PONG = 2, 8, 9, 10


def main(job: str, most: float) -> None:
    node, sending = socket.create_connection(('127.0.0.1', 8080)), threading.Lock()
    node.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    node.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
    node.sendall(f'GET /jobs/{job}/ssh HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: websocket\r\n'
                 f'Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {"A" * 22}==\r\n\r\n'.encode())
    answer = node.makefile('rb')
    head = list(iter(lambda: answer.readline().strip(), b''))
    assert b' 101 ' in head[0], head

    def send(kind: int, data: bytes) -> None:
        length = bytes([128 | len(data)]) if len(data) < 126 else b'\xfe' + len(data).to_bytes(2, 'big')
        with sending:
            node.sendall(bytes([128 | kind]) + length + bytes(4) + data)  # a mask of zeros changes nothing

    def send_input() -> None:
        while data := os.read(0, 32 << 10):
            send(BINARY, data)
        os._exit(0)

    threading.Thread(target=send_input, daemon=True).start()
    while most > 0:
        kind, length = answer.read(2)
        if length >= 126:
            length = int.from_bytes(answer.read(2 if length == 126 else 8), 'big')
        data = answer.read(length)
        if kind & 15 == CLOSE:
            return
        if kind & 15 == PING:
            send(PONG, data)
        else:
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()
            most -= length
    threading.Event().wait()


if __name__ == '__main__':
    main(sys.argv[1], float(sys.argv[2]) if sys.argv[2:] else float('inf'))
