package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// A sized volume is a loop device with XFS, over a sparse file. The kubelet mounts it. Growing a mounted ext4 would need
// CAP_SYS_RESOURCE.

func command(name string, arguments ...string) (string, error) {
	output, err := exec.Command(name, arguments...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", name, err, output)
	}
	return strings.TrimSpace(string(output)), nil
}

// deviceOf returns the loop device of an image, or "" if it has none.
func deviceOf(image string) (string, error) {
	return command("losetup", "--noheadings", "--output", "NAME", "--associated", image)
}

// createDevice is idempotent.
func createDevice(image string, bytes int64) (string, error) {
	if device, err := deviceOf(image); device != "" || err != nil {
		return device, err
	}
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, bytes)); err != nil {
		return "", err
	}
	if _, err := command("mkfs.xfs", "-q", image); err != nil {
		return "", err
	}
	return command("losetup", "--find", "--show", image)
}

// growDevice mounts the file system a second time, because the kubelet's mount is in another namespace.
func growDevice(image, device string, bytes int64) error {
	if err := os.Truncate(image, bytes); err != nil {
		return err
	}
	directory, err := os.MkdirTemp("/run", "grow")
	if err != nil {
		return err
	}
	if _, err = command("losetup", "--set-capacity", device); err == nil {
		_, err = command("mount", device, directory)
	}
	if err == nil {
		_, err = command("xfs_growfs", directory)
		_, unmounted := command("umount", directory)
		err = errors.Join(err, unmounted)
	}
	return errors.Join(err, os.Remove(directory))
}

func detachDevice(image string) error {
	device, err := deviceOf(image)
	if device != "" {
		_, err = command("losetup", "--detach", device)
	}
	return err
}
