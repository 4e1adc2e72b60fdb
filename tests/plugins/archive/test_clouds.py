"""The rules of Amazon, Google and Microsoft that MinIO does not have."""

import base64
import hashlib
import json
import sys

import pytest

from revstore.errors import ConfigError, PluginError, StorageError
from revstore_archive import catalog, merging
from revstore_archive.buckets import DirectoryBucket, TransientError
from revstore_archive.cloud_settings import is_amazon
from revstore_archive.options import open_archive
from revstore_archive.retention import expire
from revstore_archive.segment_files import list_singles
from revstore_archive.times import now_us
from tests.plugins.archive.clouds import error
from tests.plugins.archive.support import (
    metrics_of,
    s3_url,
    write,
    write_with_bases,
)
from tests.support.process import wait_for
from tests.support.stores.archives import (
    open_store,
    restored_state,
    run,
    spans,
    state_of,
    wait_archived,
)

pytestmark = pytest.mark.slow


def bucket_at(url):
    return open_archive(url, {}).bucket


@pytest.mark.parametrize("variable", [None, "AWS_CHECKSUM_ALGORITHM"])
def test_object_lock(variable, cloud, tmp_path, monkeypatch):
    """S3 then refuses uploads without a checksum; one refusal is enough to learn that."""
    refused = []

    def require_checksum(request):
        digest = base64.b64encode(hashlib.sha256(request.body).digest()).decode()
        if (
            request.command == "PUT"
            and request.headers["x-amz-checksum-sha256"] != digest
        ):
            refused.append(request.key)
            return error(400, "InvalidRequest")
        return None

    cloud.fault = require_checksum
    if variable:
        monkeypatch.setenv(variable, "SHA256")
    bucket = bucket_at(cloud.url("s3", "other"))
    assert [bucket.put("a", b"data") for _ in range(2)] == [True, False]
    assert len(refused) == (0 if variable else 1)
    state = write(tmp_path / "data", cloud.url("s3"), "value")
    assert restored_state(cloud.url("s3"), tmp_path) == state


@pytest.mark.parametrize("status", [400, 501])
def test_server_without_checksums(status, cloud):
    """It gets none, even after a refusal for another reason, which the error names."""

    def refuse(request):
        if "x-amz-checksum-sha256" in request.headers:
            return error(status, "Unsupported header x-amz-checksum-sha256")
        return error(400, "ExpiredToken") if request.key.endswith("bad") else None

    cloud.fault, bucket = refuse, bucket_at(cloud.url("s3"))
    with pytest.raises(StorageError, match="ExpiredToken"):
        bucket.put("bad", b"data")
    assert bucket.put("good", b"data")


@pytest.mark.parametrize("setting", ["", "&checksum_algorithm=sha256"])
def test_amazon_gets_checksums_at_once(setting, minio_port, monkeypatch):
    """It may hang up on a large upload that it refuses. MinIO verifies them."""
    assert is_amazon("")
    assert is_amazon("https://s3.eu-west-1.amazonaws.com")
    assert not is_amazon("https://amazonaws.com.example")
    monkeypatch.setattr("revstore_archive.cloud_settings.is_amazon", lambda _: True)
    bucket = bucket_at(s3_url(minio_port, f"bucket/checksums{len(setting)}") + setting)
    assert [bucket.put("a", b"data") for _ in range(2)] == [True, False]
    assert bucket.put("a", b"", replace=True)
    assert any("checksum_algorithm" in each.config for each in bucket._clients.values())


@pytest.mark.parametrize(
    ("code", "creation", "overwrite"),
    [
        ("BlobAlreadyExists", False, TransientError),
        ("BlobImmutableDueToPolicy", False, StorageError),
        ("BlobImmutableDueToLegalHold", False, StorageError),
        ("BlobArchived", False, StorageError),
        ("ContainerBeingDeleted", TransientError, TransientError),
    ],
)
def test_conflicts_on_azure(code, creation, overwrite, cloud):
    """No refusal counts as a write, and only one about the blob shows that it exists."""
    cloud.fault, bucket = (lambda _: error(409, code)), bucket_at(cloud.url("az"))

    def outcome(replace):
        try:
            return bucket.put("a", b"", replace=replace)
        except StorageError as exc:
            return type(exc)

    assert (outcome(False), outcome(True)) == (creation, overwrite)


OVERWRITE_REFUSALS = {
    "az": error(409, "BlobImmutableDueToPolicy"),
    "gs": error(403, "AccessDenied"),
}


@pytest.mark.parametrize("scheme", OVERWRITE_REFUSALS)
def test_bucket_that_keeps_the_first_head(
    scheme, cloud, tmp_path, monkeypatch, capsys, caplog
):
    """Nothing after that head is merged, and a loss of any of the last segments shows."""
    monkeypatch.setattr(catalog, "SEGMENTS_PER_HEAD", 2)
    monkeypatch.setattr(merging, "FAN_IN", 4)

    def refuse_overwrites(request):
        is_overwrite = request.command == "PUT" and not request.is_creation
        is_refused = is_overwrite and request.key in cloud.objects
        return OVERWRITE_REFUSALS[scheme] if is_refused else None

    cloud.fault, url = refuse_overwrites, cloud.url(scheme)
    with open_store(tmp_path / "data", url) as store:
        for _ in range(9):
            wait_archived(url, store.put("key", "value").revision)
        assert metrics_of(store)["failures_total"] == 0
    assert caplog.text.count("the head cannot be updated") == 1
    assert not [key for key in cloud.objects if "/merged/" in key]
    assert "is intact" in run(capsys, "archive", "verify", url)
    for key in sorted((key for key in cloud.objects if "/log/" in key), reverse=True)[
        :8
    ]:
        del cloud.objects[key]
        assert "is missing" in run(capsys, "archive", "verify", url, status=1)


def test_marks_expire_with_their_segments(url, tmp_path, monkeypatch):
    """An immutable container allows deletions after some time, but no overwrites."""
    put = DirectoryBucket.put

    def refuse_overwrites(bucket, name, data, replace=False):
        if not put(bucket, name, data):
            if replace:
                raise StorageError("the container is immutable")
            return False
        return True

    monkeypatch.setattr(DirectoryBucket, "put", refuse_overwrites)
    monkeypatch.setattr(catalog, "SEGMENTS_PER_HEAD", 1)
    with open_store(tmp_path / "data", url, archive_base_interval="1ns") as store:
        write_with_bases(store, url, 6)
        state = state_of(store)
    archive, (span,) = open_archive(url, {}), spans(url)
    before = catalog.read_marks(archive, span.name)
    expire(archive, span.timeline, now_us())
    kept = {piece.first for piece in list_singles(archive, span.name)}
    assert (
        set(catalog.read_marks(archive, span.name)) == kept & set(before) != set(before)
    )
    assert restored_state(url, tmp_path) == state


def credentials_of(kind, cloud, directory):
    """Return a file's content, with every address on loopback."""
    (directory / "subject").write_text("made-up")
    user = {"client_id": "a", "client_secret": "b", "refresh_token": "c"}
    federated = {
        "type": "external_account",
        "audience": "made-up",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": f"{cloud.endpoint}/tokens/federated",
        "credential_source": {"file": f"{directory}/subject"},
    }
    secure = cloud.endpoint.replace("http:", "https:")  # google-auth insists on it.
    account = f"{secure}/tokens/account/a@example.com:generateAccessToken"
    impersonation = {"service_account_impersonation_url": account}
    workforce = user | {
        "type": "external_account_authorized_user",
        "token_url": f"{cloud.endpoint}/tokens/workforce",
    }
    gcloud = {"type": "impersonated_service_account", "source_credentials": workforce}
    return {
        "federated": federated,
        "account": federated | impersonation,
        "workforce": workforce,
        "gcloud": gcloud | impersonation,
    }[kind]


@pytest.fixture
def default_file(cloud, tmp_path, monkeypatch):
    """The application default credentials, of workload identity federation."""
    pytest.importorskip("google.auth")
    sessions = pytest.importorskip("requests").Session
    send = sessions.send

    def send_to_the_mock(session, request, **options):
        request.url = request.url.replace("https:", "http:")
        assert request.url.startswith(f"{cloud.endpoint}/"), "not on loopback"
        return send(session, request, **options)

    monkeypatch.setattr(sessions, "send", send_to_the_mock)
    path = tmp_path / "credentials.json"
    path.write_text(json.dumps(credentials_of("federated", cloud, tmp_path)))
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", f"{path}")
    return path


@pytest.mark.parametrize("kind", ["federated", "account", "workforce", "gcloud"])
def test_google_default_credentials(kind, cloud, default_file, tmp_path):
    """The bucket gets the token that the file leads to."""
    default_file.write_text(json.dumps(credentials_of(kind, cloud, tmp_path)))
    url = cloud.url("gs", keys="")
    state = write(tmp_path / "data", url, "value")
    assert restored_state(url, tmp_path) == state
    issuer = "account" if kind == "gcloud" else kind
    assert {each.partition("-")[0] for each in cloud.authorizations} == {
        f"Bearer {issuer}"
    }


@pytest.mark.parametrize("place", ["url", "home"])
def test_other_places_of_the_file(place, cloud, default_file, tmp_path, monkeypatch):
    """The URL may name it, and gcloud keeps it in the home directory."""
    path = tmp_path / ".config/gcloud/application_default_credentials.json"
    path.parent.mkdir(parents=True)
    path.write_text(json.dumps(credentials_of("workforce", cloud, tmp_path)))
    keys = f"&application_credentials={path}" if place == "url" else ""
    if place == "home":
        monkeypatch.setenv("HOME", f"{tmp_path}")
        monkeypatch.delenv("GOOGLE_APPLICATION_CREDENTIALS")
    assert bucket_at(cloud.url("gs", keys=keys)).put("a", b"")
    assert cloud.authorizations == {"Bearer workforce-0"}


def test_explicit_token_wins(cloud, default_file, monkeypatch):
    """The default credentials are then not used at all."""
    assert bucket_at(cloud.url("gs")).put("a", b"")
    monkeypatch.setenv("GOOGLE_BEARER_TOKEN", "made-up")
    assert bucket_at(cloud.url("gs", keys="")).put("b", b"")
    assert (cloud.authorizations, cloud.tokens) == ({"Bearer made-up"}, [])


@pytest.mark.parametrize(("life_s", "is_renewed"), [(3600, False), (1, True)])
def test_token_is_renewed_when_it_expires(life_s, is_renewed, cloud, default_file):
    """Opening a bucket fetches none."""
    cloud.token_life_s, bucket = life_s, bucket_at(cloud.url("gs", keys=""))
    assert not cloud.tokens
    for name in "ab":
        bucket.put(name, b"")
    assert (len(cloud.tokens) > 1) == is_renewed

    def has_sent_enough():
        bucket.get("a")
        return len(cloud.authorizations) > is_renewed

    wait_for(has_sent_enough, "the new token", poll_s=0.02)


@pytest.mark.parametrize(
    ("status", "may_pass"), [(400, False), (429, True), (503, True)]
)
def test_failing_token_service(status, may_pass, cloud, default_file):
    """A restore outlasts its outage, but not a refusal."""
    cloud.fault = lambda _: (status, b'{"error": "made_up"}')
    bucket = bucket_at(cloud.url("gs", keys=""))
    with pytest.raises(StorageError, match=r"cannot get a token.*made_up") as caught:
        bucket.get("a")
    assert isinstance(caught.value, TransientError) == may_pass
    cloud.fault = lambda _: None
    assert bucket.get("a") is None


def test_unusable_default_credentials(cloud, default_file, monkeypatch):
    """The error names the file, or the package that is missing."""
    default_file.write_text('{"type": "external_account"}')
    with pytest.raises(ConfigError, match=r"credentials\.json"):
        bucket_at(cloud.url("gs", keys=""))
    monkeypatch.setitem(sys.modules, "google.auth.credentials", None)
    with pytest.raises(PluginError, match="google-auth"):
        bucket_at(cloud.url("gs", keys=""))
