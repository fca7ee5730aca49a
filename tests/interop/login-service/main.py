"""Runs the checks."""

import sys
import traceback

import fleet
import recipe

checks, failed = [recipe.check, fleet.check], 0
for check in checks:
    try:
        check()
    except Exception:
        print(f"FAILED {check.__module__}: {traceback.format_exc()}")
        failed += 1
print(f"{len(checks) - failed} passed, {failed} failed")
sys.exit(failed > 0)
