"""The network between sites in one process. It opens no socket."""

from collections.abc import Callable, Mapping
from io import BytesIO

from app.api.s3.site_link import AcceptCall, respond_to_site
from app.api.wsgi import InputBody, Request, Response
from app.core.callbacks import do_nothing
from app.core.errors import Unavailable
from app.core.site_changes import LINK_HEADER
from app.ports.nodes import NodeAddress


class ReceivedResponse(BytesIO):
    """An HttpResponse."""

    def __init__(self, response: Response) -> None:
        super().__init__(b"".join(response.pieces))
        self.status = response.status
        self.headers = {name.lower(): value for name, value in response.headers}
        self.headers["content-length"] = str(response.length)


class SiteNetwork:
    """A NodeHttp. `before` and `after` get the name of each call, and may raise Unavailable to lose a message."""

    def __init__(self) -> None:
        self.servers: dict[str, AcceptCall] = {}
        self.is_cut = False
        self.before: Callable[[str], object] = do_nothing
        self.after: Callable[[str], object] = do_nothing
        self.calls: list[str] = []

    def send(
        self, address: NodeAddress, method: str, target: str, headers: Mapping[str, str], body: bytes = b""
    ) -> ReceivedResponse:
        name = headers[LINK_HEADER]
        if self.is_cut:
            raise Unavailable("the link is cut")
        self.before(name)
        self.calls.append(name)
        request = Request(method, target, headers, InputBody(BytesIO(body), len(body)), "192.0.2.1", False)
        response = respond_to_site(self.servers[address.url], request)
        self.after(name)
        return ReceivedResponse(response)
