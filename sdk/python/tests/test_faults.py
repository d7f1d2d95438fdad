"""Nodes that die, connections that break, and answers that were changed on their way."""

import base64
import hashlib
import io
import itertools
import json
import os
import re
import socket
import subprocess
import sys
import tarfile
import time
from pathlib import Path

import pytest
from conftest import until
from proxy import BreakEvery, Proxy

from ciro import Client, Unreachable, VerificationError


def submitted(devnet, node):
    return json.loads(devnet.cli("--node", node["api"], "--json", "status"))["jobs_submitted_total"]


@pytest.mark.parametrize("count", [1_200, pytest.param(10_000, marks=pytest.mark.long)])
def test_a_map_outlives_the_clients_node_and_the_leader(devnet, count):
    own, *others = sorted(devnet.nodes(), key=lambda node: node["role"] == "leader")
    before = submitted(devnet, others[-1])

    class Inputs:
        def __iter__(self):
            for number in range(count):
                if number == count // 2:
                    devnet("kill", own["index"])
                yield str(number)

    texts = []
    try:
        with Client([node["api"] for node in [own, *reversed(others)]]) as ciro:
            results = ciro.map("cat", Inputs()).results()
            devnet("resume")
            texts += [next(results).text for _ in range(count // 10)]
            devnet("kill-leader")
            texts += [result.text for result in results]
    finally:
        devnet("resume")
    assert texts == [str(number) for number in range(count)]
    until(lambda: submitted(devnet, own) >= before + count)
    assert submitted(devnet, own) == before + count


def test_a_submission_whose_answer_is_lost_is_one_job(devnet):
    lost = []

    def lose_the_first(data):
        if b"201 Created" not in data or lost:
            return data
        lost.append(re.search(rb"location: /jobs/(\S+)", data)[1].decode())
        return None

    with Proxy(devnet.urls()[0], down=lose_the_first) as proxy, Client(proxy.url) as ciro:
        assert [ciro.submit("noop").id] == lost


def test_many_waits_share_one_stream_that_continues_after_breaks(devnet):
    requests = []
    with Proxy(devnet.urls()[0], up=lambda data: requests.append(data) or data) as proxy, Client(proxy.url) as ciro:
        gate = ciro.submit("sleep", "600")
        jobs = ciro.map("noop", [b""] * 200, after=gate)
        assert sum(b"GET /events" in data for data in requests) == 1
        proxy.break_all()
        jobs.cancel()
        jobs.wait()
        gate.cancel()
    assert b"GET /events?after=" in b"".join(requests) and b"/status" not in b"".join(requests)


def test_an_end_in_a_gap_of_the_stream_is_found(devnet):
    def gap_in_place_of_the_end(data):
        def gap(found):
            return (b'event:gap\ndata:{"first_available":%s}' % found[1]).ljust(len(found[0]))

        return re.sub(rb'event:job\ndata:\{"seq":(\d+)[^\n]*"state":"cancelled"[^\n]*', gap, data)

    requests = []
    proxy = Proxy(devnet.urls()[0], up=lambda data: requests.append(data) or data, down=gap_in_place_of_the_end)
    with proxy, Client(proxy.url) as ciro:
        jobs = ciro.map("nobody", [b""])
        jobs.cancel()
        assert jobs[0].wait(timeout=120) == "cancelled"
    assert b"/status" in b"".join(requests)


def test_uploads_and_downloads_continue_where_they_broke(devnet):
    content, up, down = os.urandom(20 << 20), BreakEvery(7 << 20), BreakEvery(7 << 20)
    with Proxy(devnet.urls()[0], up=up, down=down) as proxy, Client(proxy.url) as ciro:
        assert ciro.run("cat", content).save("copy").read_bytes() == content
        assert up.breaks >= 2 and down.breaks >= 2
        sent = up.total
        ciro.submit("sha256", content)
        assert up.total - sent < 1 << 20, "the cluster has the file"


def test_a_changed_output_or_signature_is_refused_and_leaves_no_file(devnet, ciro):
    small, large = ciro.run("cat", "honest"), ciro.run("cat", b"honest" * 100_000)

    def other_signature(data):
        return re.sub(rb'(?<="signature":")[^"]*', base64.b64encode(bytes(64)), data)

    for result, change, code in [
        (small, other_signature, "wrong_signature"),
        (small, lambda data: data.replace(base64.b64encode(b"honest"), base64.b64encode(b"forged")), "wrong_digest"),
        (large, lambda data: data.replace(b"honest", b"forged"), "wrong_digest"),
    ]:
        with Proxy(devnet.urls()[0], down=change) as proxy, Client(proxy.url) as cheated:
            with pytest.raises(VerificationError, match=code):
                cheated.job(result.job_id).result().save("output")
    assert os.listdir() == []


@pytest.mark.parametrize("name", ["../outside", "ABSOLUTE", "link"])
def test_an_archive_writes_nothing_outside_its_directory(ciro, name):
    archive, entry = io.BytesIO(), tarfile.TarInfo(name.replace("ABSOLUTE", str(Path("outside").absolute())))
    if name == "link":
        entry.type, entry.linkname = tarfile.SYMTYPE, ".."
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(entry)
    with pytest.raises(VerificationError, match="unsafe_archive"):
        ciro.run("cat", archive.getvalue()).extract("out")
    assert os.listdir() == []


def test_a_dead_node_is_passed_over_and_a_dead_cluster_is_an_error(devnet):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        dead = f"127.0.0.1:{unused.getsockname()[1]}"
        with Client([dead, devnet.urls()[0]]) as ciro:
            assert ciro.run("cat", "alive").text == "alive"
        with Client(dead) as ciro, pytest.raises(Unreachable, match=dead):
            ciro.map("noop", [b""])


@pytest.mark.long
def test_a_file_of_a_gibibyte_takes_little_memory(devnet):
    script = """if True:
        import filecmp, os, pathlib, resource, ciro
        with open("large", "wb") as file:
            for _ in range(1024):
                file.write(os.urandom(1 << 20))
        client = ciro.Client()
        client.run("noop")
        before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        client.run("cat", pathlib.Path("large")).save("copy")
        print((resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) // 1024)
        assert filecmp.cmp("large", "copy", shallow=False)
    """
    begun = time.monotonic()
    mib = int(
        subprocess.check_output([sys.executable, "-c", script], env={**os.environ, "CIRO_NODE": devnet.urls()[0]})
    )
    print(f"{mib} MiB more memory, {time.monotonic() - begun:.0f} s")
    assert mib <= 64


def rewritten(old, new):
    """Changes the JSON of answers, and their length with it."""

    def change(data):
        head, _, body = data.replace(old, new).partition(b"\r\n\r\n")
        return re.sub(rb"(?i)(?<=content-length: )\d+", b"%d" % len(body), head) + b"\r\n\r\n" + body

    return lambda data: change(data) if old in data else data


def test_amounts_in_tokens_are_converted_exactly_or_refused(devnet, ciro):
    with pytest.raises(ValueError, match="knows none"):
        ciro.submit("cat", max_price="1 STRK")
    with_token = rewritten(b'"currency":null', b'"currency":{"symbol":"STRK","decimals":18}')
    with Proxy(devnet.urls()[0], down=with_token) as proxy, Client(proxy.url) as paying:
        job = paying.submit("cat", max_price="12345678901.000000000000000001 strk", metered=True)
        assert job.info()["max_price"] == "12345678901000000000000000001"
        for wrong in ["1 ETH", "0.0000000000000000001 STRK"]:
            with pytest.raises(ValueError, match=wrong):
                paying.submit("cat", max_price=wrong)


def test_an_unchecked_result_comes_with_a_warning(devnet, ciro):
    job_id = ciro.run("cat", "x").job_id
    unchecked = rewritten(b'"worker_public_key"', b'"check_state":"unchecked","worker_public_key"')
    with Proxy(devnet.urls()[0], down=unchecked) as proxy, Client(proxy.url) as client:
        with pytest.warns(UserWarning, match="not checked"):
            client.job(job_id).result()


def test_an_upload_advances_on_a_link_that_breaks_within_each_part(devnet):
    content, link, offsets = os.urandom(12_000_000), BreakEvery(3_000_000), []

    def up(data):
        offsets.extend(("sent from", int(offset)) for offset in re.findall(rb"^PUT \S+offset=(\d+)", data))
        return link(data)

    def down(data):
        offsets.extend(("node has", int(offset)) for offset in re.findall(rb'"offset":(\d+)', data))
        return data

    with Proxy(devnet.urls()[0], up, down) as proxy, Client(proxy.url, patience=30) as ciro:
        assert hashlib.sha256(content).hexdigest() in ciro.run("sha256", content).text
    parts = [(before, offset) for before, (what, offset) in itertools.pairwise(offsets) if what == "sent from"]
    assert link.breaks >= 4 and len(parts) >= 4
    assert all(before == ("node has", offset) for before, offset in parts), f"a part was sent blindly: {offsets}"
