"""Buckets served as websites, and CORS.

A website has a host of its own, BUCKET.DOMAIN. Its visitors are anonymous: they read what the bucket lets the public
read, through the same handlers as every S3 client. A path is served by the first that applies: a redirect rule, the
object, a redirect to the folder, a redirect rule for the error, the bucket's error document, a built-in error page.
Source: https://docs.aws.amazon.com/AmazonS3/latest/userguide/WebsiteEndpoints.html
"""

from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Final

from app.api.s3.request import Handler, S3Request
from app.api.wsgi import Headers, Request, Response
from app.core.errors import Missing, S3Error, StoreError
from app.core.model import Bucket
from app.core.s3 import website
from app.core.s3.compatibility import setting_hint
from app.core.s3.operations import Operation, bucket_of_host, decode_key
from app.core.s3.website import Redirect, SchemeAndHost, WebsiteConfig
from app.services.auth.authentication import VERIFIED_ANONYMOUS, Authenticator
from app.services.context import RequestContext

_WEBSITE: Final = "website"
_READS: Final = {"GET": "GetObject", "HEAD": "HeadObject"}
_REDIRECT_HEADER: Final = "x-amz-website-redirect-location"
_HTML: Final = ("Content-Type", "text/html; charset=utf-8")


class WebsiteServer:
    """Serves the websites of all buckets.

    `domains`: a bucket's website is at BUCKET.DOMAIN. `handlers`: of GetObject and HeadObject. `find`: gives a
    bucket by its name; raises Missing.
    """

    def __init__(
        self,
        domains: Sequence[str],
        handlers: Mapping[str, Handler],
        access: Authenticator,
        find: Callable[[str], Bucket],
    ) -> None:
        self._domains = tuple(domain.lower() for domain in domains)
        self._handlers = handlers
        self._access = access
        self._find = find
        self._cors = CorsHandler(find)

    def bucket_of(self, host: str) -> str:
        """The bucket whose website has this host, "" for other hosts."""
        return bucket_of_host(host, self._domains)

    def serve(self, request: Request, bucket: str, call: RequestContext) -> Response:
        """The response to a visitor. Raises S3Error only for a refused preflight, and StoreError."""
        website_request = _WebsiteRequest(self._handlers, self._access, request, bucket, call)
        if request.method == "OPTIONS":
            return self._cors.preflight(website_request.s3_request("OptionsObject", "/"))
        try:
            response = website_request.respond(self._website_config(request, bucket))
        except S3Error as error:
            response = website_request.error_page(error)
        if "origin" in request.headers:
            response.headers += self._cors.response_headers(bucket, request.method, request.headers)
        return response

    def _website_config(self, request: Request, bucket: str) -> WebsiteConfig:
        if request.method not in _READS:
            raise S3Error("MethodNotAllowed", fields={"Method": request.method, "ResourceType": "OBJECT"})
        try:
            stored = self._find(bucket).configs.get(_WEBSITE)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": bucket}) from None
        if stored is None:
            raise S3Error("NoSuchWebsiteConfiguration", fields={"BucketName": bucket})
        return website.parse_website_config(stored)


class _WebsiteRequest:
    """One request of a visitor."""

    def __init__(
        self,
        handlers: Mapping[str, Handler],
        access: Authenticator,
        request: Request,
        bucket: str,
        call: RequestContext,
    ) -> None:
        self._handlers = handlers
        self._access = access
        self._request = request
        self._bucket = bucket
        self._call = call

    def respond(self, config: WebsiteConfig) -> Response:
        """The page, a redirect, or the bucket's error document. Raises S3Error if it has none."""
        key = _requested_key(self._request.target)
        own_address = SchemeAndHost(
            "https" if self._call.facts.secure else "http", self._request.headers.get("host", "")
        )
        redirect = website.find_redirect(config, key, own_address)
        if redirect is not None:
            return _redirect_response(redirect)
        try:
            return self._page(website.index_key(config, key), self._request)
        except S3Error as error:
            if error.status == 304:
                return Response(304, list(error.headers.items()))
            redirect = self._folder_redirect(config, key, error) or website.find_error_redirect(
                config, key, own_address, error.status
            )
            if redirect is not None:
                return _redirect_response(redirect)
            return self._error_document(config, error)

    def _page(self, key: str, request: Request) -> Response:
        response = self._handlers[_READS[request.method]](self.s3_request(_READS[request.method], key, request))
        location = next((value for name, value in response.headers if name == _REDIRECT_HEADER), None)
        if location is None:
            return response
        if response.close is not None:
            response.close()
        return _redirect_response(Redirect(301, location))

    def _folder_redirect(self, config: WebsiteConfig, key: str, error: S3Error) -> Redirect | None:
        """A redirect from "folder" to "folder/", if the folder has an index document."""
        index = website.folder_index(config, key)
        if not index or error.status not in (403, 404):
            return None
        try:
            self._handlers["HeadObject"](self.s3_request("HeadObject", index, self._unconditional_request("HEAD")))
        except S3Error:
            return None
        return website.redirect_to_folder(key)

    def _error_document(self, config: WebsiteConfig, error: S3Error) -> Response:
        if not config.error or not 400 <= error.status < 500:
            raise error
        try:
            response = self._page(config.error, self._unconditional_request(self._request.method))
        except S3Error:
            raise error from None
        if response.status == 200:
            response.status = error.status
            response.headers += website.error_headers(error)
        return response

    def _unconditional_request(self, method: str) -> Request:
        """The request without headers: the visitor's conditions and range are for another object."""
        return self._request._replace(method=method, headers={})

    def s3_request(self, operation: str, key: str, request: Request | None = None) -> S3Request:
        """An anonymous S3 request for an object of the website."""
        object_operation = Operation(operation, self._bucket, key.encode(), {})
        return S3Request(request or self._request, object_operation, self._call, VERIFIED_ANONYMOUS, self._access)

    def error_page(self, error: S3Error) -> Response:
        """The built-in error page."""
        headers = [*error.headers.items(), *website.error_headers(error), _HTML]
        page = website.error_page(error, self._call.request_id)
        if self._request.method == "HEAD":
            return Response(error.status, headers, (), len(page))
        return Response(error.status, headers, (page,), len(page))


def _requested_key(target: str) -> str:
    """The key in the path of a request target. Raises InvalidURI, KeyTooLongError."""
    path = target.partition("?")[0]
    if not path.startswith("/"):
        path = "/" + path.partition("://")[2].partition("/")[2]
    return decode_key(path[1:]).decode() if path != "/" else ""


def _redirect_response(redirect: Redirect) -> Response:
    return Response(redirect.status, [("Location", redirect.location)])


# CORS.


_CORS = "cors"


class CorsHandler:
    """Handles preflight requests and CORS response headers.

    `find`: gives a bucket by its name; raises Missing. `default_origins`: the patterns allowed without rules.
    """

    def __init__(self, find: Callable[[str], Bucket], *, default_origins: Sequence[str] = ()) -> None:
        self._find = find
        self._default_origins = [each.replace("[", "[[]") for each in default_origins]

    def _rules(self, bucket: str, origin: str) -> Sequence[website.CorsRule]:
        try:
            stored = self._find(bucket).configs.get(_CORS) if bucket else None
        except Missing:
            stored = None
        if stored is not None:
            return website.parse_cors_rules(stored)
        is_allowed = any(fnmatchcase(origin, pattern) for pattern in self._default_origins)
        return (website.rule_allowing(origin),) if is_allowed else ()

    def response_headers(self, bucket: str, method: str, headers: Mapping[str, str]) -> Headers:
        """The CORS headers of the response to a request with an Origin. None if the bucket cannot be read: then the
        browser hides the response from the page, which is safe."""
        try:
            rules = self._rules(bucket, headers["origin"])
        except StoreError:
            return []
        requested_method = headers.get("access-control-request-method", method)
        return website.cors_headers(rules, headers["origin"], requested_method) if rules else []

    def preflight(self, request: S3Request) -> Response:
        """OPTIONS on a bucket or object. Callers are anonymous: a missing bucket is treated like one without rules.

        https://docs.aws.amazon.com/AmazonS3/latest/API/RESTOPTIONSobject.html
        """
        preflight = website.parse_preflight(request.headers)
        operation = request.operation
        resource = "OBJECT" if operation.key else "BUCKET"
        rules = self._rules(operation.bucket, preflight.origin)
        if not rules:
            fields = {"Method": preflight.method, "ResourceType": resource}
            hint = setting_hint("buckets without CORS rules allow the origins in cors_origins")
            raise S3Error("AccessForbidden", f"{website.CORS_NOT_ENABLED} {hint}", fields=fields)
        return Response(200, website.preflight_headers(rules, preflight, resource))
