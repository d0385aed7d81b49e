"""An HTTPS site that is not Selvedge: other_site.py ADDRESS. It answers with the status in the file `site.status`."""

import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Site(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_error(int(Path("site.status").read_text()))


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("www.crt", "www.key")
server = ThreadingHTTPServer((sys.argv[1], 443), Site)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
