"""The application and its user for handover.sh. Both finish once the file `enough` exists."""

import json
import os
import socket
import socketserver
import sys
import threading
import time

PORT = 7
PAUSE_S_MAX = 2


class Stream(socketserver.StreamRequestHandler):
    """Echoes a request after its end; `later` only after the restarts."""

    def handle(self):
        request = self.rfile.read()
        while request == b"later" and not os.path.exists("enough"):
            time.sleep(0.05)
        self.wfile.write(request)


class Datagram(socketserver.DatagramRequestHandler):
    """Answers with the source port, which changes if the connector loses the flow."""

    def handle(self):
        self.wfile.write(b"%d" % self.client_address[1])


def serve(host):
    threading.Thread(target=socketserver.UDPServer((host, PORT), Datagram).serve_forever).start()
    socketserver.ThreadingTCPServer((host, PORT), Stream).serve_forever()


def ask(host, request):
    stream = socket.create_connection((host, PORT), timeout=10)
    stream.sendall(request)
    stream.shutdown(socket.SHUT_WR)
    return stream.makefile("rb")


def use(host):
    half_closed = ask(host, b"later")
    flow = socket.socket(type=socket.SOCK_DGRAM)
    flow.settimeout(10)
    flow.connect((host, PORT))
    flow.send(b"?")
    source = flow.recv(16)
    print("started", flush=True)
    longest_s = 0
    is_last = False
    while not is_last:
        is_last = os.path.exists("enough")
        began = time.monotonic()
        flow.send(b"?")
        assert ask(host, b"new").read() == b"new"
        assert flow.recv(16) == source
        longest_s = max(longest_s, time.monotonic() - began)
        time.sleep(0.05)
    assert half_closed.read() == b"later"
    assert longest_s <= PAUSE_S_MAX, longest_s
    print(f"longest pause {longest_s:.2f} s")


def endings(port):
    for line in sys.stdin:
        record = json.loads(line)["record"]
        if record["kind"] == "session.close" and record["port"] == int(port):
            print(f"why={record['why']}")


{"serve": serve, "use": use, "endings": endings}[sys.argv[1]](sys.argv[2])
