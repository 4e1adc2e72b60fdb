"""examples/visit_counter.py under real web servers, while they replace their workers."""

import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

import revstore
from tests.support.etcd import free_ports
from tests.support.process import wait_for
from tests.support.repository import REPOSITORY
from tests.support.web_servers import is_serving, make_command, request

GUNICORN = "gunicorn -w4 -b 127.0.0.1:{port} --timeout 120 visit_counter:app"
UWSGI = (
    "uwsgi --http-socket 127.0.0.1:{port} --enable-threads --processes 4 --need-app "
    "--module visit_counter:app"
)
RECYCLING = "--master --max-requests 15 --min-worker-lifetime 0"
SERVERS = {
    "max-requests": f"{GUNICORN} --max-requests 30 --max-requests-jitter 10",
    "preload": f"{GUNICORN} --preload --max-requests 30",
    "gevent": f"{GUNICORN} -k gevent --max-requests 30 --max-requests-jitter 10",
    "gevent-preload": f"{GUNICORN} -k gevent --preload --max-requests 30",
    "reload": GUNICORN,
    "uvicorn": "uvicorn --workers 4 --port {port} --timeout-worker-healthcheck 120 "
    "visit_counter:asgi_app",
    "flask": "flask --app visit_counter run --debug --port {port}",
    "uwsgi": f"{UWSGI} {RECYCLING}",
    "uwsgi-threads": f"{UWSGI} --master --threads 3",
    "uwsgi-no-master": UWSGI,
    "uwsgi-lazy": f"{UWSGI} --master --lazy-apps",
    "uwsgi-child-hooks": f"{UWSGI} {RECYCLING} --py-call-osafterfork",
    "uwsgi-all-hooks": f"{UWSGI} {RECYCLING} --py-call-uwsgi-fork-hooks",
}
VISITS = 200


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.sample("gevent-preload-True", "uwsgi-process")
@pytest.mark.parametrize("shared", [True, "process"])
@pytest.mark.parametrize("name", SERVERS)
def test_counter_is_exact(name, shared, tmp_path, capfd):
    """No request fails, each gets its own number, and no owner stays behind."""
    example = (REPOSITORY / "examples" / "visit_counter.py").read_text()
    assert 'shared="process"' in example
    program = example.replace('shared="process"', f"shared={shared!r}")
    (tmp_path / "visit_counter.py").write_text(program)
    (port,) = free_ports(1)
    command = make_command(*SERVERS[name].format(port=port).split())
    environment = os.environ | {"HOME": f"{tmp_path}", "XDG_RUNTIME_DIR": f"{tmp_path}"}

    def visit(number):
        if name == "reload" and number == VISITS // 2:
            server.send_signal(signal.SIGHUP)
        status, body = request(port, "POST")
        assert status == 200, body
        return json.loads(body)["count"]

    with subprocess.Popen(
        command, cwd=tmp_path, env=environment, start_new_session=True
    ) as server:
        try:
            wait_for(lambda: is_serving(port), "the web server")
            with ThreadPoolExecutor(6) as pool:
                counts = sorted(pool.map(visit, range(VISITS)))
        finally:
            os.killpg(server.pid, signal.SIGKILL)
    if name.startswith("uwsgi"):  # Its workers tear their modules down at the end.
        assert "Exception ignored" not in capfd.readouterr().err
    assert counts == list(range(1, VISITS + 1))
    with revstore.open(tmp_path / "visits", timeout_s=60) as store:
        assert store.get("count").value == b"%d" % VISITS
