"""A small OIDC issuer on loopback: discovery, keys, tokens with whatever claims a test wants, and signing in.

Knows OIDC's documents. Must not know ZapFS. Its keys are made once for all tests: RSA of 2,048 bits takes a while.
"""

import json
import ssl
import threading
import time
from base64 import b64encode, urlsafe_b64encode
from functools import cache
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote_plus, urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

PATH = "/realms/demo"


@cache
def rsa_key(number=0, bits=2048):
    return rsa.generate_private_key(65537, bits)


@cache
def ec_key(curve="P-256"):
    curves = {"P-256": ec.SECP256R1, "P-384": ec.SECP384R1, "P-521": ec.SECP521R1}
    return ec.generate_private_key(curves[curve]())


@cache
def edwards_key(curve="Ed25519"):
    made = {"Ed25519": ed25519.Ed25519PrivateKey, "Ed448": ed448.Ed448PrivateKey}
    return made[curve].generate()


def public(key, key_id, **more):
    """The JWK of a private key."""
    kinds = {rsa.RSAPrivateKey: jwt.algorithms.RSAAlgorithm, ec.EllipticCurvePrivateKey: jwt.algorithms.ECAlgorithm}
    algorithm = next((made for kind, made in kinds.items() if isinstance(key, kind)), jwt.algorithms.OKPAlgorithm)
    return json.loads(algorithm.to_jwk(key.public_key())) | {"kid": key_id, "use": "sig"} | more


class Issuer:
    """A context: serves while it is entered. `keys`: JWKs shown; `asked`: paths asked for; `documents`: path ->
    (status, headers, body) that come before its own. `person`: claims of whoever signs in; `secret`: of the client
    "app". `codes`: code -> the query of the sign-in. `certificate`: the files of one and its key, for HTTPS."""

    def __init__(self, certificate=None):
        self.keys = [public(rsa_key(), "one")]
        self.asked = []
        self.documents = {}
        self.person = {"sub": "ann"}
        self.secret = "the client's secret"
        self.codes = {}
        self.authorization = ""  # of the last GET
        self._scheme = "https" if certificate else "http"
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                issuer.asked.append(self.path)
                issuer.authorization = self.headers.get("Authorization", "")
                self.say(*issuer.answer(self.path))

            def do_POST(self):
                form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
                status, answer = issuer.exchange(form, self.headers.get("Authorization", ""))
                self.say(status, {}, json.dumps(answer).encode())

            def say(self, status, headers, body):
                self.send_response(status)
                for name, value in headers.items():
                    self.send_header(name, value)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()

    @property
    def name(self):
        """As a provider is called."""
        return f"127.0.0.1:{self._server.server_address[1]}{PATH}"

    @property
    def url(self):
        return f"{self._scheme}://{self.name}"

    def answer(self, path):
        if path in self.documents:
            return self.documents[path]
        if path.startswith(f"{PATH}/authorize?"):
            return self._sign_in(dict(parse_qsl(urlsplit(path).query)))
        found = {
            f"{PATH}/.well-known/openid-configuration": {
                "issuer": self.url,
                "jwks_uri": f"{self.url}/certs",
                "authorization_endpoint": f"{self.url}/authorize",
                "token_endpoint": f"{self.url}/token",
            },
            f"{PATH}/certs": {"keys": self.keys},
        }.get(path)
        return (404, {}, b"") if found is None else (200, {}, json.dumps(found).encode())

    def _sign_in(self, query):
        """The person signs in without a question, and is sent back; without `person` no user does."""
        code = f"code-{len(self.codes)}"
        self.codes[code] = query
        back = {"state": query["state"], **({"code": code} if self.person else {"error": "access_denied"})}
        return 302, {"Location": f"{query['redirect_uri']}?{urlencode(back)}"}, b""

    def exchange(self, form, authorization):
        """(status, response) of the token endpoint."""
        if authorization != "Basic " + b64encode(f"app:{quote_plus(self.secret)}".encode()).decode():
            return 401, {"error": "invalid_client"}
        query = self.codes.pop(form["code"], None)
        challenge = urlsafe_b64encode(sha256(form["code_verifier"].encode()).digest()).rstrip(b"=").decode()
        if query is None or (query["code_challenge"], query["redirect_uri"]) != (challenge, form["redirect_uri"]):
            return 400, {"error": "invalid_grant"}
        return 200, {"id_token": self.token(**{"nonce": query["nonce"], **self.person}), "token_type": "Bearer"}

    def claims(self, **changes):
        now = int(time.time())
        all_claims = {"iss": self.url, "sub": "ann", "aud": "app", "iat": now, "exp": now + 300} | changes
        return {name: value for name, value in all_claims.items() if value is not None}

    def token(self, key=None, algorithm="RS256", key_id="one", **changes):
        return jwt.encode(
            self.claims(**changes), key or rsa_key(), algorithm, headers={"kid": key_id} if key_id else {}
        )


class DeviceIssuer(Issuer):
    """Also has the device flow, which `person` confirms at once, and UserInfo.

    `configuration`: further members of it. `info`: the claims of UserInfo. `device_secret`: required of the device
    client if set. `address_name`: of the member with the address to open. `forms`: the requests of device clients.
    """

    def __init__(self, certificate=None):
        super().__init__(certificate)
        self.configuration = {}
        self.info = {}
        self.device_secret = None
        self.address_name = "verification_uri"
        self.forms = []

    def answer(self, path):
        if path == f"{PATH}/userinfo":
            return (
                (200, {}, json.dumps(self.info).encode()) if self.authorization == "Bearer access" else (401, {}, b"")
            )
        status, headers, body = super().answer(path)
        if path == f"{PATH}/.well-known/openid-configuration":
            own = {"device_authorization_endpoint": f"{self.url}/device", "userinfo_endpoint": f"{self.url}/userinfo"}
            body = json.dumps(json.loads(body) | own | self.configuration).encode()
        return status, headers, body

    def exchange(self, form, authorization):
        if "code" in form:
            status, response = super().exchange(form, authorization)
            return status, response | {"access_token": "access"}
        self.forms.append(form)
        if "grant_type" not in form:
            return 200, {"device_code": form["scope"], "user_code": "user", self.address_name: self.url, "interval": 0}
        if form.get("client_secret") != self.device_secret:
            return 401, {"error": "invalid_client"}
        renewal = {"refresh_token": "refresh"} if "offline_access" in form.get("device_code", "") else {}
        return 200, {"id_token": self.token(aud=form["client_id"], **self.person), "access_token": "access", **renewal}
