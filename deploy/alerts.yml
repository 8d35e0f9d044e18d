# Prometheus alert rules. They require the `metrics` feature: see docs/monitoring.md.
groups:
  - name: lockwright
    rules:
      - record: job:lockwright_wait_seconds:p90
        # An exporter without buckets has only the quantiles of each process.
        expr: histogram_quantile(0.9, sum by (job, le) (rate(lockwright_wait_seconds_bucket[10m]))) or max by (job) (lockwright_wait_seconds{quantile="0.9"})

      - alert: LockWaitsGrow
        expr: job:lockwright_wait_seconds:p90 > 1 and job:lockwright_wait_seconds:p90 > 2 * job:lockwright_wait_seconds:p90 offset 1h
        for: 10m
        annotations:
          summary: "{{ $labels.job }} lock wait time (p90) has doubled in the last hour"
          description: "Find the holders with `lockwright ls`. Give work that can hang a limit of its own, such as the database's `statement_timeout`, and a longer timeout within the write."

      - alert: LockAttemptsFail
        expr: sum by (job) (increase(lockwright_wait_seconds_count{outcome="failed"}[5m])) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.job }} is failing to acquire locks"
          description: "The lock backend is unavailable or rejects requests. See the application's errors for the cause."

      - alert: LockHoldsExpired
        expr: sum by (job) (increase(lockwright_lost_total{reason="expired"}[10m])) > 0
        annotations:
          summary: "{{ $labels.job }} lost locks because their leases expired"
          description: "The backend was unreachable, or the process was paused, for a whole lease. Holders may have overlapped."

      - alert: LockHoldsForgotten
        expr: sum by (job) (increase(lockwright_lost_total{reason="forgotten"}[10m])) > 0
        annotations:
          summary: "{{ $labels.job }} lost locks that the backend has no record of"
          description: "The backend lost data, or the locks were released by force. Holders may have overlapped."

      - alert: JobsKeepFailing
        expr: sum by (job) (increase(lockwright_jobs_total{outcome="failed"}[10m])) > 0
        for: 15m
        annotations:
          summary: "{{ $labels.job }} has a job that keeps failing"
          description: "Runs have failed repeatedly, over at least five minutes. The warning `the job has not completed` names the lock and the cause."
