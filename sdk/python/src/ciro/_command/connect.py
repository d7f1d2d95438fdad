"""`ciro connect`: the ProxyCommand by which OpenSSH reaches a job."""

import argparse
import signal

from .._errors import ApiError
from .._ssh import openssh, pipe, target
from .common import connected


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = "`ciro ssh` and `ciro ssh-config` use this command."
    parser.add_argument("name", metavar="NAME", help="the name or the id of one of your jobs")


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        job = await target.find(transport, arguments.name.removesuffix(openssh.SUFFIX))
        while True:
            job = await target.until_running(transport, job)
            try:
                async with transport.web_socket(f"/jobs/{job['id']}/ssh") as socket:
                    # OpenSSH decides what Ctrl-C means, and ends this process with SIGHUP or by closing its input.
                    signal.signal(signal.SIGINT, signal.SIG_IGN)
                    await pipe.join(socket)
                return 0
            except ApiError as error:
                if error.code != "not_running":
                    raise
            job = await target.after_a_moment(transport, job)
