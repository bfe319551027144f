"""SCRAM-SHA-256, and what a login sends to servers that do not have the secret."""

from base64 import b64decode

import pytest

from sentrio.node.client.address import Address, BoundAddress
from sentrio.node.client.errors import ErrorReply, OtherServer, OtherVersion, Unproved, Unreachable
from sentrio.node.client.login import Credentials, advance, plan_login
from sentrio.node.protocol import refusals
from sentrio.node.protocol.scram import (
    HEADER,
    ScramClient,
    ScramError,
    ScramServer,
    WrongBinding,
    derive_keys,
    make_proofs,
)

ADDRESS = Address("10.0.0.1", 7001)
SECRET = "the-secret"
NO_SECRET = ErrorReply(refusals.NO_CLUSTER_SECRET.decode())


def test_the_proofs_are_those_of_rfc_7677():
    nonces = b"rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
    salt = b"W22ZaJ0SNY7soEsUEjb6gQ=="
    transcript = b"n=user,r=%b,r=%b,s=%b,i=4096,c=biws,r=%b" % (nonces[:20], nonces, salt, nonces)
    assert make_proofs(derive_keys(b"pencil", b64decode(salt)), transcript) == (
        b"dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
        b"6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
    )


def begin(name=b"A", nonce=b"server"):
    client = ScramClient(b"new", name, b"client")
    server = ScramServer(client.begin(), nonce)
    return client, server, client.answer(server.challenge)


def test_either_secret_of_a_rotation_is_proved():
    client, server, proof = begin()
    secret, reply = server.finish(proof, [b"old", b"new"], [b"A"])
    assert secret == b"new"
    client.verify(reply)


def test_a_proof_is_valid_only_at_its_server_and_in_its_exchange():
    _, server, proof = begin()
    with pytest.raises(WrongBinding):
        server.finish(proof, [b"new"], [b"", b"B"])
    rebound = begin(b"B")[2].partition(b",p=")[0] + b",p=" + proof.partition(b",p=")[2]
    for verifier, message, secret in (
        (server, rebound, b"new"),
        (server, proof, b"old"),
        (begin(nonce=b"later")[1], proof, b"new"),
    ):
        with pytest.raises(ScramError):
            verifier.finish(message, [secret], [b"A", b"B"])


@pytest.mark.parametrize(("old", "new"), [(b"i=4096", b"i=1"), (b"s=", b"s=AAAA"), (b"r=", b"r=x")])
def test_the_server_chooses_neither_the_cost_nor_the_client_s_nonce(old, new):
    client, server, _ = begin()
    with pytest.raises(ScramError):
        client.answer(server.challenge.replace(old, new))


@pytest.mark.parametrize("nonce", [b"", b"a,i=1", b"a\r\n+OK", b"a" * 600])
def test_a_malformed_nonce_is_not_echoed(nonce):
    with pytest.raises(ScramError):
        ScramServer(HEADER + b"n=default,r=" + nonce, b"server")


class Peer:
    """Answers a login as a server with ``secret``, or else with ``refusal``."""

    def __init__(self, secret=b"", refusal=None, names=(b"",)):
        self.requests = []
        self._secret, self._refusal, self._names = secret, refusal, names

    def serve(self, credentials, address=ADDRESS):
        steps = plan_login(address, credentials)
        request = advance(steps)
        while request is not None:
            self.requests.append(request)
            request = advance(steps, self._answer(request))
        return [each[0] for each in self.requests]

    def _answer(self, request):
        if request[0] != b"HELLO":
            return b"OK"
        if self._refusal is not None:
            return self._refusal
        if request[-1].startswith(HEADER):
            self._server = ScramServer(request[-1], b"nonce")
            return self._server.challenge
        if not self._secret:
            return b"v=" + request[-1].partition(b",p=")[2]
        try:
            return self._server.finish(request[-1], [self._secret], self._names)[1]
        except WrongBinding:
            return ErrorReply(refusals.OTHER_SERVER.decode())


@pytest.mark.parametrize(
    ("refusal", "error"),
    [
        (None, Unproved),
        (b"OK", Unproved),
        ([1], Unproved),
        (NO_SECRET, Unproved),
        (ErrorReply("ERR Syntax error in HELLO option 'PROXY'"), Unproved),
        (ErrorReply("ERR Syntax error in HELLO option 'sentrio-scram'"), OtherVersion),
        (ErrorReply("NOAUTH Authentication required."), Unreachable),
    ],
)
def test_no_answer_of_an_impostor_gets_it_the_secret_or_a_password(refusal, error):
    peer = Peer(refusal=refusal)
    with pytest.raises(error):
        peer.serve(Credentials("ann", "her-password", SECRET))
    assert SECRET not in repr(peer.requests)
    assert "her-password" not in repr(peer.requests)


def test_a_user_s_login_gives_up_the_rights_of_the_secret():
    operator = Credentials(secret=SECRET)
    login = operator.as_user("ann", "her-password")
    assert Peer(SECRET.encode()).serve(login) == [b"HELLO", b"HELLO", "RESET", "AUTH"]
    assert Peer(SECRET.encode()).serve(operator.as_user("ann", "")) == []


def test_an_optional_secret_sends_the_same_password_whatever_the_server_answers():
    login = Credentials("", "password", SECRET, is_secret_optional=True)
    assert Peer(refusal=NO_SECRET).serve(login) == ["AUTH", b"HELLO"]
    assert Peer(SECRET.encode()).serve(login) == ["AUTH", b"HELLO", b"HELLO"]


def test_a_login_names_the_server_that_it_means():
    def serve(credentials, address):
        return Peer(SECRET.encode(), names=(b"", b"A", b"port 7002")).serve(credentials, address)

    login, direct = Credentials(secret=SECRET), Credentials(secret=SECRET, is_direct=True)
    assert serve(login, ADDRESS) == serve(login, BoundAddress(*ADDRESS, "A"))
    assert serve(direct, Address("127.0.0.1", 7002))
    for credentials, address in ((login, BoundAddress(*ADDRESS, "B")), (direct, ADDRESS)):
        with pytest.raises(OtherServer):
            serve(credentials, address)


def test_a_refusal_does_not_repeat_the_password():
    steps = plan_login(ADDRESS, Credentials("", "sesame"))
    advance(steps)
    with pytest.raises(Unreachable, match=r"unknown command 'AUTH'$"):
        advance(steps, ErrorReply("ERR unknown command 'AUTH', with args beginning with: 'sesame'"))
