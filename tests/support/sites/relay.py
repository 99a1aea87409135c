"""The network between two sites: a stable address with TLS, which a test can delay and cut."""

import asyncio
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

_PIECE_BYTES = 1 << 18
_PIECES_IN_FLIGHT = 64


class Relay:
    """Forwards each connection to the first of `targets()` that accepts it. `delay_s`: in each direction."""

    def __init__(self, targets: Callable[[], list[tuple[str, int]]], certificate: tuple[Path, Path]) -> None:
        self.delay_s = 0.0
        self._targets = targets
        self._is_cut = False
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*certificate)
        self._loop = asyncio.new_event_loop()
        self._server = self._loop.run_until_complete(asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=context))
        self.url = f"https://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def cut(self) -> None:
        """Close all connections, and every new one until `restore`."""
        self._is_cut = True
        asyncio.run_coroutine_threadsafe(self._close_all(), self._loop).result()

    def restore(self) -> None:
        self._is_cut = False

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._server.close)
        self.cut()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _close_all(self) -> None:
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers = [writer]
        with suppress(OSError, asyncio.CancelledError):
            their_reader, their_writer = await self._connect()
            writers.append(their_writer)
            await asyncio.gather(self._carry(reader, their_writer), self._carry(their_reader, writer))
        for each in writers:
            each.close()

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        for target in [] if self._is_cut else self._targets():
            with suppress(OSError):
                return await asyncio.open_connection(*target)
        raise ConnectionRefusedError

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        pieces: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_PIECES_IN_FLIGHT)

        async def receive() -> None:
            with suppress(OSError):
                while piece := await reader.read(_PIECE_BYTES):
                    await pieces.put((self._loop.time() + self.delay_s, piece))
            await pieces.put((0.0, b""))

        receiving = asyncio.create_task(receive())
        try:
            while (item := await pieces.get())[1]:
                await asyncio.sleep(item[0] - self._loop.time())
                writer.write(item[1])
                await writer.drain()
        finally:
            receiving.cancel()
            writer.close()
