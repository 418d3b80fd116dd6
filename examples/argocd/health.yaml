# Argo CD health checks for PliantDB's resources, as a patch for its ConfigMap:
#   kubectl patch configmap argocd-cm --namespace argocd --type merge --patch-file examples/argocd/health.yaml
# docs/reference/conditions.md lists the reasons. Argo CD disables Lua's string library by default.
data:
  resource.customizations.health.pliantdb.dev_PliantCluster: &conditions |
    local function set(names)
      local members = {}
      for _, name in ipairs(names) do members[name] = true end
      return members
    end
    local goodIfTrue = set({"Ready", "SchemaReady", "FunctionsReady", "Placed", "Archiving"})
    local badIfTrue = set({"Degraded", "Progressing", "BackupMissed", "RetentionFailed"})
    -- These are Healthy: a sync waits for a Suspended resource, so the commit that ends the pause would never be applied.
    local intended = set({"Paused", "Hibernated", "Suspended", "ClusterPaused", "ClusterHibernated"})
    local transient = set({
      "Creating", "NotCreated", "NodesNotReady", "ServersNotReady", "Hibernating", "ClusterNotFound", "ClusterUnavailable",
      "WaitingForQuorum", "SchemaNotApplied", "NotApplied", "Building", "Deploying", "Retrying",
      "Restoring", "ClusterRestoring", "WaitingForArchive", "Starting", "TakingBase", "Stopping",
    })
    -- Moves can span several maintenance windows, and must not hold up a sync.
    local background = set({"Rebalancing", "MovesPending"})
    local severity = {Healthy = 0, Progressing = 1, Degraded = 2}

    local function assess(condition)
      if intended[condition.reason] then return "Healthy" end
      local relevant = goodIfTrue
      if condition.status == "True" then relevant = badIfTrue end
      if not relevant[condition.type] or background[condition.reason] then return "Healthy" end
      if condition.type == "Progressing" or transient[condition.reason] then return "Progressing" end
      return "Degraded"
    end

    local status = obj.status or {}
    if status.conditions == nil or status.observedGeneration ~= obj.metadata.generation then
      return {status = "Progressing", message = "Waiting for the operator"}
    end
    local health = {status = "Healthy"}
    for _, condition in ipairs(status.conditions) do
      local result = assess(condition)
      if severity[result] > severity[health.status] or (intended[condition.reason] and health.status == "Healthy") then
        health = {status = result, message = condition.message}
      end
    end
    return health
  resource.customizations.health.pliantdb.dev_PliantDatabase: *conditions
  resource.customizations.health.pliantdb.dev_PliantUser: *conditions
  resource.customizations.health.pliantdb.dev_PliantRole: *conditions
  resource.customizations.health.pliantdb.dev_PliantBackupSchedule: *conditions
  resource.customizations.health.pliantdb.dev_PliantBackup: |
    local status = obj.status or {}
    local finished = {Completed = "Healthy", Failed = "Degraded"}
    return {status = finished[status.phase or "Pending"] or "Progressing", message = status.message}
