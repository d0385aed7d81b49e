"""An HTTP/3 server that responds with the caller's address, and its client.

Usage: http3.py serve ADDRESS PEM | http3.py get HOST PEM
"""

import asyncio
import socket
import sys

from aioquic.asyncio import QuicConnectionProtocol, connect, serve
from aioquic.h3.connection import H3_ALPN, H3Connection
from aioquic.h3.events import DataReceived, HeadersReceived
from aioquic.quic.configuration import QuicConfiguration


class Peer(QuicConnectionProtocol):
    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.http = H3Connection(self._quic)
        self.body = asyncio.get_running_loop().create_future()
        self.source = None

    def datagram_received(self, data, addr):
        self.source = addr[0]
        super().datagram_received(data, addr)

    def quic_event_received(self, event):
        for part in self.http.handle_event(event):
            if isinstance(part, HeadersReceived) and (b":method", b"GET") in part.headers:
                self.http.send_headers(part.stream_id, [(b":status", b"200")])
                self.http.send_data(part.stream_id, f"quic sees {self.source}".encode(), end_stream=True)
            elif isinstance(part, DataReceived) and part.data:
                self.body.set_result(part.data.decode())


async def main(mode, host, pem):
    configuration = QuicConfiguration(is_client=mode == "get", alpn_protocols=H3_ALPN, server_name=host)
    if mode == "serve":
        configuration.load_cert_chain(pem)
        await serve(host, 443, configuration=configuration, create_protocol=Peer)
        await asyncio.Future()
    configuration.load_verify_locations(pem)
    async with connect(socket.gethostbyname(host), 443, configuration=configuration, create_protocol=Peer) as peer:
        request = [(b":method", b"GET"), (b":scheme", b"https"), (b":authority", host.encode()), (b":path", b"/")]
        peer.http.send_headers(peer._quic.get_next_available_stream_id(), request, end_stream=True)
        peer.transmit()
        print(await asyncio.wait_for(peer.body, 20))


asyncio.run(main(*sys.argv[1:]))
