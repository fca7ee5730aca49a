"""Runs the Java clients with the comparison of the suite amqp10."""

import os
import sys

import compare

INSTALLED = os.environ["FRAMEGATE_INTEROP"]
# The programs are too short to benefit from the optimising compiler.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{INSTALLED}/classes:{INSTALLED}/jars/*"]

if __name__ == "__main__":
    compare.CLIENTS = {
        "jms": [*JAVA, "JmsScenarios"],
        "spring": [*JAVA, "SpringScenarios"],
        "java": [*JAVA, "RabbitScenarios"],
    }
    sys.exit(compare.main(sys.argv[1:]))
