"""An SMTP server that appends each mail to a file, as one line of JSON for each recipient.

Usage: mail_server.py HOST:PORT FILE [starttls|implicit PEM]
With TLS it requires the user `selvedge` and the password `hunter2`. Recipients that start with `unknown` are rejected,
and those that start with `quota` get the reply of Gmail at its sending limit.
"""

import asyncio
import email
import email.policy
import json
import ssl
import sys

from aiosmtpd.smtp import SMTP, AuthResult


class Mailbox:
    def __init__(self, path):
        self.path = path

    async def handle_RCPT(self, _server, _session, envelope, address, _options):
        if address.startswith("unknown"):
            return "550 5.1.1 No such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):
        if envelope.rcpt_tos[0].startswith("quota"):
            return "550-5.4.5 Daily user sending limit exceeded.\r\n550 5.4.5 For more information, see Gmail's limits."
        self.store(envelope)
        return "250 OK"

    def store(self, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        fields = {"subject": str(mail["subject"]), "body": mail.get_content().replace("\r\n", "\n")}
        with open(self.path, "a", encoding="utf-8") as file:
            file.writelines(json.dumps({"to": to, **fields}) + "\n" for to in envelope.rcpt_tos)


def authenticate(_server, _session, _envelope, _mechanism, given):
    return AuthResult(success=(given.login, given.password) == (b"selvedge", b"hunter2"), handled=False)


async def serve(address, path, mode=None, pem=None):
    options = {"hostname": "mail.test", "enable_SMTPUTF8": True}
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if mode:
        tls.load_cert_chain(pem)
        options.update(authenticator=authenticate, auth_required=True, auth_require_tls=mode == "starttls")
    if mode == "starttls":
        options.update(tls_context=tls, require_starttls=True)
    host, port = address.rsplit(":", 1)
    server = await asyncio.get_running_loop().create_server(
        lambda: SMTP(Mailbox(path), **options), host, int(port), ssl=tls if mode == "implicit" else None)
    await server.serve_forever()


asyncio.run(serve(*sys.argv[1:]))
