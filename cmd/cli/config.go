package cli

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/cmd/cli/settings"
	"kvferry/node"
)

// configJSON is the output of "config print -o json".
type configJSON struct {
	Settings []settings.Value `json:"settings"`
}

func newConfigCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "config",
		Short: "Check and show the settings of a node",
		Long: `Each setting of "kvferry run" is a flag (--log-level), a variable (KVFERRY_LOG_LEVEL) and a key
of a YAML file (log-level). A flag overrides a variable, and a variable overrides the file.
--config or KVFERRY_CONFIG names the file.`,
		Args: cobra.NoArgs, // with RunE, this makes a misspelled subcommand fail
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(newConfigCheckCommand(), newConfigPrintCommand(), newTokenKeysCommand(), &cobra.Command{
		Use:     "example",
		Short:   "Print a settings file that describes every key",
		Example: "  kvferry config example > kvferry.yaml",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return output("text").print(c.OutOrStdout(), nil, settings.Example)
		},
	})
	return c
}

func newConfigCheckCommand() *cobra.Command {
	return withSettings(&cobra.Command{
		Use:   "check [FILE]",
		Short: "Validate settings without starting a node",
		Long: `Check validates the file, the KVFERRY_* variables and the flags as "kvferry run" does, reads the
keys and certificates that they name, and lists all problems. It opens no port, so it can run
beside a node. It does not check that ports are free, or that addresses and devices exist.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			s, err := loadSettings(c, args)
			if err != nil {
				return err
			}
			config, err := s.Config()
			if err = cmp.Or(err, unmet(config.Require, config.Providers)); err == nil {
				_, err = fmt.Fprintf(c.OutOrStdout(), "%s: ok\n", cmp.Or(s.File, "flags and variables, without a file"))
			}
			return err
		},
	})
}

// unmet returns an error if none of the providers is as fast as the one that is required. Such a node starts, but never pairs.
func unmet(required, providers []string) error {
	for i, name := range node.Providers() {
		fast := func(p string) bool { return slices.Contains(node.Providers()[:i+1], p) }
		if slices.Contains(required, name) && len(providers) > 0 && !slices.ContainsFunc(providers, fast) {
			return fmt.Errorf("require: got %s, want it only if providers has it or a faster one, and that has %s", name, strings.Join(providers, ", "))
		}
	}
	return nil
}

func newConfigPrintCommand() *cobra.Command {
	var out output
	c := &cobra.Command{
		Use:   "print [FILE]",
		Short: "Show each setting's effective value and where it comes from",
		Long: `Print shows the settings that "kvferry run" would use with the same file, variables and flags.
The output is itself a settings file. It contains no secrets.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			s, err := loadSettings(c, args)
			if err != nil {
				return err
			}
			if err := s.Err(); err != nil {
				return err
			}
			return out.print(c.OutOrStdout(), jsonIndented(configJSON{s.Values()}), s.Print)
		},
	}
	out.add(c)
	return withSettings(c)
}

// withSettings gives a command the flags of all settings, and breaks their help into lines of 110 columns.
func withSettings(c *cobra.Command) *cobra.Command {
	settings.AddFlags(c.Flags())
	c.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return settings.ExplainFlag(err) })
	c.SetUsageTemplate(strings.Replace(c.UsageTemplate(), ".LocalFlags.FlagUsages", ".LocalFlags.FlagUsagesWrapped 110", 1))
	return c
}

// loadSettings loads the settings and prints the warnings. args[0], if present, names the settings file.
func loadSettings(c *cobra.Command, args []string) (*settings.Settings, error) {
	if len(args) > 0 {
		if args[0] == "" || c.Flags().Changed(settings.FileFlag) {
			return nil, fmt.Errorf("FILE: got %q, want one path, either as the argument or with --config", args[0])
		}
		_ = c.Flags().Set(settings.FileFlag, args[0]) // any string is valid
	}
	s := settings.Load(c.Flags(), os.Environ())
	for _, warning := range s.Warnings {
		c.PrintErrln("kvferry: warning:", warning)
	}
	return s, nil
}
