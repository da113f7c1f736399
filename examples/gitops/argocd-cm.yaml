# Argo CD's health checks for Subscriptions, Rollouts and Sources:
#   kubectl -n argocd patch configmap argocd-cm --patch-file examples/gitops/argocd-cm.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: argocd-cm
data:
  resource.customizations.health.apps.clusternet.io_Subscription: &health |
    local spec, status, conditions = obj.spec or {}, obj.status or {}, {Ready = {}, Stalled = {}}
    for _, condition in ipairs(status.conditions or {}) do
      conditions[condition.type] = condition
    end
    local health = {status = "Progressing", message = conditions.Ready.message}
    if spec.suspend or spec.paused or conditions.Ready.reason == "WaitingForApproval" then
      health.status = "Suspended"
    elseif status.observedGeneration == obj.metadata.generation then
      if conditions.Stalled.status == "True" then
        health.status = "Degraded"
      elseif conditions.Ready.status == "True" then
        health.status = "Healthy"
      end
    end
    return health
  resource.customizations.health.apps.tombolo.io_Rollout: *health
  resource.customizations.health.apps.tombolo.io_Source: *health
