"""Runs the browser in which Kaleido draws, and closes it however the caller ends.

Kaleido's event loop has a thread of its own. Ctrl-C then reaches only the caller, who is waiting for an image. Inside
the loop it would break off the task that happens to run, and the others would wait for that one for ever.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import plotly.graph_objects as go
from kaleido import Kaleido

Render = Callable[[go.Figure, Mapping[str, Any]], bytes]  # takes a figure and Kaleido's options, and returns an image


@contextmanager
def open_browser(path: str) -> Iterator[Render]:
    """Start the browser at this path, and yield the function that draws a figure in it.

    Raises:
        BrowserFailedError: if the browser does not start.
    """
    logging.getLogger("choreographer").setLevel(logging.CRITICAL)  # it logs the browser's normal exit as an error
    opened: Future[tuple[Kaleido, asyncio.AbstractEventLoop]] = Future()  # the thread sets it once the browser is up
    ended: Future[None] = Future()  # the caller sets it to make the thread close the browser

    def render(figure: go.Figure, options: Mapping[str, Any]) -> bytes:
        browser, loop = opened.result()
        image: bytes = asyncio.run_coroutine_threadsafe(browser.calc_fig(figure, dict(options)), loop).result()
        return image

    with ThreadPoolExecutor(1) as thread:
        try:
            thread.submit(asyncio.run, _keep_open(path, opened, ended))
            opened.result()  # waits for the browser, and raises the error of a failed start
            yield render
        finally:
            ended.set_result(None)


async def _keep_open(path: str, opened: Future[tuple[Kaleido, asyncio.AbstractEventLoop]], ended: Future[None]) -> None:
    """Give `opened` the browser or the error of its start, and close the browser once `ended` is done."""
    try:
        browser = Kaleido(path=path, mathjax=False)  # otherwise Kaleido would download MathJax
        opening = asyncio.create_task(browser.open())
        ending = asyncio.wrap_future(ended)
        try:
            await asyncio.wait([opening, ending], return_when=asyncio.FIRST_COMPLETED)
            if opening.done():
                opening.result()  # raises the error of a failed start
                opened.set_result((browser, asyncio.get_running_loop()))
                await ending
        finally:
            await _abandon_start(browser, opening)
            await browser.close()  # unlike the end of an `async with`, this does not wait for the figure under way
    except Exception as error:
        if not opened.done():
            opened.set_exception(error)


async def _abandon_start(browser: Kaleido, opening: asyncio.Task[None]) -> None:
    """Cancel a start that is under way, but only once the browser has a process that `close` can end."""
    while not (opening.done() or hasattr(browser, "subprocess")):
        await asyncio.sleep(0.01)
    opening.cancel()
    await asyncio.gather(opening, return_exceptions=True)
