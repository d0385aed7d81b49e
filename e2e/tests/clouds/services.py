"""Serves the binary, and stands in for the identity services and secret stores of Azure and Google Cloud."""

import base64
import json
import re
import ssl
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

CREDENTIAL = "machine-credential"


def answer(path, headers):
    if path.startswith("/metadata/identity/oauth2/token?") and headers["Metadata"] == "true":
        return {"access_token": CREDENTIAL}
    if path.endswith("/service-accounts/default/token") and headers["Metadata-Flavor"] == "Google":
        return {"access_token": CREDENTIAL}
    secret = re.search(r"secrets/\w+", path)
    if not secret or not Path(secret[0]).exists() or headers["Authorization"] != f"Bearer {CREDENTIAL}":
        return None
    value = Path(secret[0]).read_bytes()
    if path.endswith("/versions/latest:access"):
        return {"payload": {"data": base64.b64encode(value).decode()}}
    return {"value": value.decode()}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/program":
            body = Path("program").read_bytes()
        elif document := answer(self.path, self.headers):
            body = json.dumps(document).encode()
        else:
            self.send_error(403)
            return
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("acme.crt", "acme.key")
server = ThreadingHTTPServer(("198.51.100.1", 8443), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
