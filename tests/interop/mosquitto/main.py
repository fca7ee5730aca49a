"""Runs the checks, or only those whose name contains the first argument."""

import sys
import traceback
from functools import partial

import bridges
import differential
import files
import guide
from configurations import CONFIGURATIONS

checks = {
    f"{name} on {broker}": partial(differential.check, configuration, broker)
    for name, configuration in CONFIGURATIONS.items()
    for broker in ("mosquitto", "framegate")
}
for module in (bridges, differential, files, guide):
    checks |= {name: check for name, check in vars(module).items() if name.startswith("check_")}

selected, failed = [name for name in checks if "".join(sys.argv[1:2]) in name], 0
for name in selected:
    try:
        checks[name]()
    except Exception:
        print(f"FAILED {name}: {traceback.format_exc()}")
        failed += 1
print(f"{len(selected) - failed} passed, {failed} failed")
sys.exit(failed > 0)
