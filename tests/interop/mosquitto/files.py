"""How the import reads files, and what it says about those that it cannot convert."""

import tomllib

from configurations import ACL, HOME, PASSWORDS, TLS
from installation import Installation

BASE = "listener 1883\n" + PASSWORDS + ACL


def check_saved_forms_give_the_same_result():
    with Installation(HOME.files, HOME.users) as site:
        expected = site.run_import().stdout
        assert "deny tele.door.#" in expected
        paths = [*site.home.rglob("*.conf"), site.home / "acl", site.home / "passwd"]
        texts = {path: path.read_text() for path in paths}
        for name, save in {
            "CRLF and a byte order mark": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
            "CR": lambda text: text.replace("\n", "\r").encode(),
            "UTF-16": lambda text: text.encode("utf-16"),
            "a comment in Latin-1": lambda text: b"# K\xfcche\n" + text.encode(),
            "blanks": lambda text: text.replace("\n", " \t\n\n  ").replace("topic ", "topic\t ").encode(),
            "no final line break": lambda text: text.rstrip().encode(),
            "a container's paths": lambda text: text.replace(str(site.home), "/mosquitto/config").encode(),
            "Windows paths": lambda text: text.replace(f"{site.home}/", "C:\\Program Files\\mosquitto\\").encode(),
        }.items():
            for path, text in texts.items():
                path.write_bytes(save(text))
            result = site.run_import()
            assert result.stdout == expected, (name, result.stderr)


def check_problems_are_reported_without_secrets():
    for conf, files, is_imported, message in [
        (BASE + "connection cloud\nremote_password hunter2", {}, False, "the bridge has no address"),
        (BASE + "connection cloud\naddress a\nbridge_psk hunter2", {}, True, "uses TLS-PSK"),
        (BASE + "connection cloud\naddress a\ntopic # up", {}, False, "expected out, in or both"),
        ("allow_anonymous false\n" + PASSWORDS, {}, True, "Mosquitto 1.6 listens on all addresses"),
        (BASE + "retain_available false", {}, True, "mosquitto.conf:4: retain_available is not imported"),
        (BASE + "max_inflight_messages 10", {}, True, "set protocols.mqtt.inflight_max"),
        (BASE + "queue_qos0_messages true", {}, True, "offline clients miss QoS 0 messages"),
        (BASE + TLS + "crlfile revoked.pem", {}, True, "crlfile has no equivalent"),
        (BASE + "listener 0 mqtt.sock", {}, True, "expected a TCP port and an IP address"),
        (f"per_listener_settings true\n{BASE}listener 1884\n{PASSWORDS}", {}, True, "merge the files"),
        (BASE, {"acl": "user bob\ntopic #"}, True, '"bob" is not imported'),
        ("listener 1883\nallow_anonymous true\n" + ACL, {}, True, "gets the rules for anonymous clients"),
        (BASE + "password_file plain", {"plain": "ann:hunter2"}, True, "plain:1: the line is not imported"),
        (BASE + "password_file cut", {"cut": "ann:$7$101$hunter2"}, False, "invalid password hash"),
        (BASE + "plugin auth.so\nplugin_opt_password hunter2", {}, False, 'the plugin "auth.so" decides the logins'),
        (BASE + "acl_file missing", {}, False, "if it is in a container, copy it to"),
        (BASE, {"acl": "topic #\ntopic Deny a"}, False, "acl:2: invalid topic"),
        (BASE, {"acl": "topic deny a # private"}, False, "misplaced wildcard"),
        (BASE, {"acl": "usr ann\ntopic #"}, False, "acl:1: expected user"),
        ("listener 1883", {}, False, "admits no client"),
        ("ann:hunter2", {}, False, "expected an option"),
    ]:
        with Installation({"mosquitto.conf": conf, "acl": "", **files}, ["ann"]) as site:
            result = site.run_import()
        assert message in result.stderr and "hunter2" not in result.stdout + result.stderr, result
        listeners = list(tomllib.loads(result.stdout).get("listeners", {}))
        assert (result.returncode, listeners) == ((0, ["mqtt"]) if is_imported else (2, [])), result


def check_wrong_files_and_encodings_are_refused():
    for name, content, message in [
        ("mosquitto.conf", b"user ann\ntopic read #\npattern tele/%u\n", "not an ACL or password file"),
        ("mosquitto.conf", b"wall panel:hunter2\n", "not an ACL or password file"),
        ("mosquitto.conf", b"", "not an ACL or password file"),
        ("mosquitto.conf", b"\0\xb5\0mosquitto db\0\0\0\0hunter2", "copy the retained messages with a bridge"),
        ("acl", b"user ann\ntopic deny T\xfcr\n", "acl:2: the line is not UTF-8"),
    ]:
        with Installation({"mosquitto.conf": BASE}, ["ann"]) as site:
            (site.home / name).write_bytes(content)
            result = site.run_import()
        assert (result.returncode, result.stdout) == (2, ""), result
        assert message in result.stderr and "hunter2" not in result.stderr, result


def check_the_volumes_of_a_container_are_found():
    with Installation({}, ["ann"]) as site:
        for volume in ("config", "pwfile"):
            (site.home / volume).mkdir()
        (site.home / "passwd").rename(site.home / "pwfile/pwfile")
        site.conf = site.home / "config/mosquitto.conf"
        site.conf.write_text("listener 1883\npassword_file /mosquitto/pwfile/pwfile\n")
        result = site.run_import()
    assert [user["name"] for user in tomllib.loads(result.stdout)["auth"]["users"]] == ["ann"], result


def check_a_login_plugin_gets_one_message():
    options = "".join(f"auth_opt_{name} hunter2\n" for name in ("backends", "cache", "files_password_path"))
    conf = f"sys_interval 10\nauth_plugin /usr/share/mosquitto/go-auth.so\n{options}listener 1883\nlistener 1884\n"
    with Installation({"mosquitto.conf": conf}) as site:
        [message] = site.run_import().stderr.splitlines()
    assert "go-auth.so" in message and "framegate users add" in message and "hunter2" not in message, message


def check_session_limits_are_converted():
    with Installation({"conf.d/limits.conf": "max_queued_messages 50000\npersistent_client_expiration 2w"}) as site:
        settings = tomllib.loads(site.run_import().stdout)["protocols"]["mqtt"]
    assert (settings["queued_messages_max"], settings["session_expiry_seconds_max"]) == (50_000, 14 * 86_400)
