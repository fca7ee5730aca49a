# Prometheus alert rules for framegate. Adjust the thresholds to your workload. See docs/operations/monitoring.md.
groups:
  - name: framegate
    rules:
      - alert: FramegateDown
        expr: up{job="framegate"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes."

      - alert: FramegateAlarm
        expr: framegate_alarm == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has raised the alarm {{ $labels.alarm }}."

      - alert: FramegateShardUnavailable
        expr: max by (job, shard) (framegate_cluster_shard_ready) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node can reach an owner of shard {{ $labels.shard }}."

      # Remove this rule if you run a single server on JetStream.
      - alert: FramegateNoStandby
        expr: framegate_cluster_standbys == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No standby can take shard {{ $labels.shard }} over if {{ $labels.instance }} fails."

      - alert: FramegateStandbyUnreachable
        expr: framegate_cluster_standbys_unreachable > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A standby of shard {{ $labels.shard }} does not answer at its cluster.advertise. framegate status names it."

      - alert: FramegateNatsReplicaMissing
        expr: framegate_cluster_nats_replicas_current < framegate_cluster_nats_replicas
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A NATS replica of shard {{ $labels.shard }} is down or behind. nats stream info names it."

      - alert: FramegateNatsServerUnreachable
        expr: framegate_cluster_nats_servers_connected < framegate_cluster_nats_servers
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is connected to only {{ $value }} of its NATS servers."

      - alert: FramegateDiskFilling
        expr: predict_linear(framegate_storage_free_bytes[1h], 4 * 3600) < framegate_storage_free_min_bytes
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "At this rate, {{ $labels.instance }} blocks publishers for lack of disk within 4 hours."

      - alert: FramegateIndexNearLimit
        expr: framegate_index_bytes > 0.8 * framegate_index_limit_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The message index of {{ $labels.instance }} uses over 80% of limits.index_bytes_max."

      - alert: FramegateSlowSync
        expr: histogram_quantile(0.99, rate(framegate_storage_sync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Log syncs of {{ $labels.instance }} take up to {{ $value | humanizeDuration }}."

      - alert: FramegateQueueBehind
        # Celery's delay queues hold tasks until they are due.
        expr: framegate_queue_oldest_message_age_seconds{queue!~"celery_delayed_[0-9]+"} > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            The oldest message of queue {{ $labels.queue }} in vhost {{ $labels.vhost }}
            is {{ $value | humanizeDuration }} old.

      - alert: FramegateGroupBehind
        expr: framegate_group_oldest_event_age_seconds > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            Group {{ $labels.group }} of topic {{ $labels.topic }} in vhost {{ $labels.vhost }}
            is {{ $value | humanizeDuration }} behind.

      - alert: FramegateGroupBeyondRetention
        expr: framegate_groups_beyond_retention > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $value }} groups or webhooks on {{ $labels.instance }} hold events beyond the default
            retention, and their backlog can fill the disk. `framegate problems` names them.

      - alert: FramegateGroupLostEvents
        expr: increase(framegate_group_lost_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Retention on {{ $labels.instance }} removed events that a group had not settled."

      - alert: FramegateRouteBlocked
        expr: framegate_route_blocked == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            Route {{ $labels.route }} in vhost {{ $labels.vhost }} cannot forward messages.
            framegate routes shows the reason.

      - alert: FramegateMessagesDiscarded
        expr: >-
          increase(framegate_messages_removed_total{reason=~"no_route|target_full|dead_letter_cycle"}[10m])
          > 0 or increase(framegate_problems_total{reason=~"relay_refused|bridge_refused"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} discarded or set aside messages that no target accepted
            ({{ $labels.reason }}).

      # Remove any of the next three rules if your applications rely on what it reports.
      - alert: FramegateMessagesExpired
        expr: increase(framegate_problems_total{reason="expired"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Messages expired on {{ $labels.instance }}. framegate problems names their queues."

      - alert: FramegateQueueAtLimit
        expr: increase(framegate_problems_total{reason=~"max_length|queue_full"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: >-
            A full queue on {{ $labels.instance }} discarded or refused messages ({{ $labels.reason }}).
            framegate problems names it.

      - alert: FramegateMessagesUnroutable
        expr: increase(framegate_problems_total{reason=~"unroutable|not_found"}[10m]) > 0
        labels: { severity: info }
        annotations:
          summary: >-
            Messages on {{ $labels.instance }} found no queue or subscriber ({{ $labels.reason }}).
            framegate problems names their keys.

      - alert: FramegateCertificateExpiring
        expr: framegate_listener_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            The certificate of the listener {{ $labels.listener }} on {{ $labels.instance }}
            expires in {{ $value | humanizeDuration }}.

      - alert: FramegateSessionMessagesDropped
        expr: increase(framegate_session_messages_dropped_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: >-
            MQTT sessions or shared subscriptions in vhost {{ $labels.vhost }} dropped messages.
            framegate sessions shows their backlogs.

      - alert: FramegateLoginsRefused
        expr: rate(framegate_listener_logins_refused_total[5m]) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses over one login a second on {{ $labels.listener }}."

      - alert: FramegateSeriesMissing
        expr: framegate_scrape_authenticated == 0 or framegate_scrape_omitted_objects > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: >-
            Alerts cannot see some queues, topics or groups of {{ $labels.instance }}.
            Check the credentials and objects_max of the scrape.

      - alert: FramegateEngineDown
        expr: framegate_engine_up == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot reach or read the engine {{ $labels.engine }}."

      - alert: FramegateEnginePartitionPaused
        expr: framegate_engine_paused_partitions > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} has paused {{ $value }} partitions of the engine {{ $labels.engine }}.
            GET /admin/v1/engines gives the reason.

      - alert: FramegateEngineLostRecords
        expr: increase(framegate_engine_partition_out_of_range_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: >-
            The engine {{ $labels.engine }} no longer has the next records of topic {{ $labels.topic }},
            partition {{ $labels.partition }}.

      - alert: FramegateEngineLogTruncated
        expr: increase(framegate_engine_partition_truncations_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: >-
            The engine {{ $labels.engine }} lost the last records of topic {{ $labels.topic }},
            partition {{ $labels.partition }}.

      - alert: FramegateEngineTopicRecreated
        expr: increase(framegate_engine_partition_recreations_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Topic {{ $labels.topic }} of the engine {{ $labels.engine }} was deleted and created again."

      - alert: FramegateEngineReadsFailing
        expr: increase(framegate_engine_read_errors_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Reads of {{ $labels.instance }} from the engine {{ $labels.engine }} keep failing."

      - alert: FramegateEngineSendsFailing
        expr: increase(framegate_engine_send_errors_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Sends of {{ $labels.instance }} to the engine {{ $labels.engine }} keep failing."

      - alert: FramegateSettingsDiffer
        expr: framegate_cluster_settings_differing > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Some standbys have other settings than {{ $labels.instance }}. Finish the rolling update."
