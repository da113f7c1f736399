# Every write is refused.
apiVersion: v1
kind: ComponentStatus
conditions: [{type: Healthy, status: "True"}]
