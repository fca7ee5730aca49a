"""Runs the checks and prints the totals."""

import sys
import traceback

import brokers
import members
import migration
import routes
import shop
import tools


def main(names: list[str]) -> int:
    passed = failed = 0
    # RabbitMQ starts while the first checks run.
    with brokers.rabbitmq() as peer, brokers.framegate() as broker:
        broker.wait_until_ready()
        checks = [(check, [broker]) for check in [*tools.CHECKS, migration.sample_imports_and_its_users_log_in]]
        checks.append((routes.routes_for_nodes_and_health_checks_answer, [broker]))
        checks.append((members.responses_have_the_members_of_rabbitmqs, [broker, peer]))
        checks.append((shop.shop_moves_with_one_command, [broker, peer]))
        checks.append((migration.export_imports_into_rabbitmq, [broker, peer]))
        for check, targets in checks:
            if names and check.__name__ not in names:
                continue
            try:
                check(*targets)
                passed += 1
            except Exception:
                failed += 1
                print(f"FAILED {check.__name__}\n{traceback.format_exc()}")
        if failed:
            print(f"--- log of the server ---\n{broker.log.read_text()[-8000:]}")
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
