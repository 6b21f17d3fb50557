package kubernetes

import (
	"slices"
	"testing"

	"dario.cat/mergo"
)

// This file models how Dynamo's operator makes a pod, with the library and version that it uses. It follows GenerateBasePodSpec
// in deploy/operator/internal/dynamo, and buildSharedPodTemplateFromAlpha in deploy/operator/api/v1alpha1, of ai-dynamo/dynamo.

// service is a component of v1alpha1.
type service struct {
	EnvFromSecret    string `yaml:"envFromSecret"`
	Envs             []variable
	VolumeMounts     []item   `yaml:"volumeMounts"`
	ExtraPodMetadata metadata `yaml:"extraPodMetadata"`
	ExtraPodSpec     struct {
		MainContainer container `yaml:"mainContainer"`
		Volumes       []item
	} `yaml:"extraPodSpec"`
}

// merged lays a user's container over another. The library replaces each list, and the operator then joins only the variables.
func merged(t *testing.T, base, user container) container {
	env := slices.Concat(base.Env, user.Env)
	if err := mergo.Merge(&base, user, mergo.WithOverride); err != nil {
		t.Fatal(err)
	}
	base.Env = env
	return base
}

// converted returns the template that a service has in v1beta1.
func (s service) converted(t *testing.T) pod {
	main := container{Name: "main", Env: s.Envs}
	if s.EnvFromSecret != "" {
		main.EnvFrom = []source{{SecretRef: metadata{Name: s.EnvFromSecret}}}
	}
	main = merged(t, main, s.ExtraPodSpec.MainContainer)
	main.VolumeMounts = slices.Concat(main.VolumeMounts, s.VolumeMounts)
	return pod{s.ExtraPodMetadata, podSpec{[]container{main}, s.ExtraPodSpec.Volumes}}
}

// operated returns the pod that the operator makes of a template and the graph's variables.
func operated(t *testing.T, template pod, graph []variable) pod {
	probe := item{"httpGet": item{"path": "/live", "port": "system"}}
	defaults := container{
		Env:           slices.Concat([]variable{{"DYN_SYSTEM_PORT", "9090"}}, graph),
		Ports:         []item{{"name": "system", "containerPort": 9090}, {"name": "nixl", "containerPort": 19090}},
		LivenessProbe: probe, ReadinessProbe: probe, StartupProbe: probe,
	}
	for i, c := range template.Spec.Containers {
		if c.Name == "main" {
			template.Spec.Containers[i] = merged(t, defaults, c)
		}
	}
	return template
}
