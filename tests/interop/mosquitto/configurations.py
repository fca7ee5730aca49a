"""Typical installations, and what each of their clients may do."""

from dataclasses import dataclass, field

from clients import Login
from paho.mqtt.client import MQTTv5

ALL = None
TLS = """
    listener 8883 127.0.0.1
    cafile /etc/mosquitto/certs/ca.pem
    certfile /etc/mosquitto/certs/server.pem
    keyfile /etc/mosquitto/certs/server.key
    require_certificate true
"""
PASSWORDS = "password_file /etc/mosquitto/passwd\n"
ACL = "acl_file /etc/mosquitto/acl\n"


@dataclass
class Configuration:
    files: dict
    # Each login with the topics that it may write and read. The first may use all of them.
    admitted: list
    # Separated by spaces, with `_` for a space within a topic. Every login may read the first.
    topics: str = "a/b $app/state"
    refused: list = field(default_factory=list)
    users: tuple = ()


HOME = Configuration(
    files={
        "conf.d/10-listeners.conf": """
            allow_anonymous false
            listener 1883 127.0.0.1
            listener 9001 127.0.0.1
            protocol websockets
            socket_domain ipv4
        """,
        "conf.d/20-access.conf": PASSWORDS + ACL + "allow_anonymous true\n",
        "conf.d/30-old.conf.disabled": "allow_anonymous false\n",
        "acl": """
            # Gäste
            topic read tele/+/temp
            topic deny tele/door/#

            user hass
            topic #
            topic $app/#

            user wall panel
            topic read #
            topic deny tele/door/#
            topic write zigbee/Küche v1.2/set

            user door
            topic deny cmnd/#

            pattern write tele/%u/#
            pattern read cmnd/%c/+
            pattern deny tele/%u/key
            pattern read time

            user door
            topic write tele/door/key
        """,
    },
    users=("hass", "wall panel", "plug.1", "door"),
    topics="time tele/plug.1 tele/plug.1/temp tele/plug.1/key tele/plug/1/temp tele/door/temp tele/door/key "
    "tele/anonymous-mqtt/x cmnd/P-1/on cmnd/P-1/on/x cmnd/door/on zigbee/Küche_v1.2/set $app/state",
    admitted=[
        (Login("hass", "hass"), ALL, ALL),
        (Login("P-1", "plug.1"), "tele/plug.1 tele/plug.1/temp", "time cmnd/P-1/on"),
        (Login("door", "door", version=MQTTv5), "tele/door/temp tele/door/key", "time"),
        (Login("visitor"), "", "time tele/plug.1/temp"),
        (Login("page", port=9001), "", "time tele/plug.1/temp"),
        (
            Login("panel", "wall panel", port=9001),
            "zigbee/Küche_v1.2/set",
            "time tele/plug.1 tele/plug.1/temp tele/plug.1/key tele/plug/1/temp tele/anonymous-mqtt/x "
            "cmnd/P-1/on cmnd/P-1/on/x cmnd/door/on zigbee/Küche_v1.2/set",
        ),
    ],
    refused=[Login("a", "hass", "wrong"), Login("b", "door", "wrong"), Login("c", "anonymous-mqtt"), Login("d", "x")],
)

FLEET = Configuration(
    files={
        "mosquitto.conf": ACL + TLS + "use_identity_as_username true\n",
        "acl": "topic #\npattern fleet/%u/#\npattern read time\nuser hub\ntopic #\n",
    },
    topics="time fleet/pump.7/flow fleet/pump.8/flow",
    admitted=[
        (Login("hub", port=8883, certificate="hub"), ALL, ALL),
        (Login("pump", port=8883, certificate="pump.7"), "fleet/pump.7/flow", "time fleet/pump.7/flow"),
        (Login("tasmota", "DVES_USER", "DVES_PASS", port=8883, certificate="hub"), ALL, ALL),
    ],
    refused=[Login("a", port=8883), Login("b", port=8883, certificate="stranger")],
)

CONFIGURATIONS = {
    "Debian's package": Configuration(
        files={}, admitted=[(Login("a"), ALL, ALL), (Login("tasmota", "DVES_USER", "DVES_PASS"), ALL, ALL)]
    ),
    "passwords only": Configuration(
        files={"mosquitto.conf": "port 1883\nbind_address 127.0.0.1\nmax_queued_messages 0\n" + PASSWORDS},
        users=("ann", "bob+home@example.org"),
        admitted=[(Login("ann", "ann"), ALL, ALL), (Login("bob", "bob+home@example.org"), ALL, ALL)],
        refused=[Login("a"), Login("b", "ann", "wrong")],
    ),
    "home automation": HOME,
    "certificates as users": FLEET,
    "certificates without users": Configuration(
        files={"mosquitto.conf": "allow_anonymous true\n" + TLS},
        admitted=[(Login("hub", port=8883, certificate="hub"), ALL, ALL)],
        refused=FLEET.refused,
    ),
    "settings per listener": Configuration(
        files={
            "mosquitto.conf": f"""
                per_listener_settings true
                listener 1883 127.0.0.1
                allow_anonymous true
                listener 1884 127.0.0.1
                allow_anonymous true
                acl_file /etc/mosquitto/public
                {TLS}{PASSWORDS}{ACL}
                use_username_as_clientid true
            """,
            "public": "topic read time\npattern write inbox/%c\n",
            "acl": "pattern read time\npattern inbox/%c\n",
        },
        users=("hub",),
        topics="time inbox/kiosk inbox/hub inbox/other",
        admitted=[
            (Login("local"), ALL, ALL),
            (Login("kiosk", port=1884), "inbox/kiosk", "time"),
            (Login("other", "hub", port=8883, certificate="hub"), "inbox/hub", "time inbox/hub"),
        ],
        refused=[Login("a", port=8883, certificate="hub"), Login("b", "hub", port=8883)],
    ),
}
