# Upgrades and mode switches run only early on Saturdays, and not during the year-end holidays.
apiVersion: pliantdb.dev/v1alpha1
kind: PliantCluster
metadata:
  name: ledger
spec:
  nodes: 3
  storage: {size: 50Gi}
  maintenance:
    windows:
      - name: nights
        # Cron format (minute, hour, day of month, month, day of week), evaluated in timeZone.
        start: "0 2 * * SAT"
        duration: 3h
        timeZone: Europe/Berlin
        # No operation starts in the last 30 minutes of the window.
        startCutoff: 30m
        allow: [ModeSwitch, Upgrade]
    exclusions:
      - {from: "2026-12-20T00:00:00Z", to: "2027-01-04T00:00:00Z", reason: holidays}
    apply: {modeSwitch: InWindow, upgrade: InWindow}
