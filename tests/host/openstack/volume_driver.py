"""A backend for Cinder that stores nothing, as Nova's fake driver runs nothing."""

from cinder.volume.driver import VolumeDriver


class EmptyDriver(VolumeDriver):
    VERSION = "1"

    def succeed(self, *_arguments, **_options):
        pass

    check_for_setup_error = create_volume = delete_volume = create_snapshot = delete_snapshot = extend_volume = succeed
    ensure_export = create_export = remove_export = terminate_connection = succeed

    def clone_image(self, *_arguments):
        return None, True

    def initialize_connection(self, *_arguments, **_options):
        return {"driver_volume_type": "fake", "data": {}}

    def get_volume_stats(self, refresh=False):
        return {
            "volume_backend_name": "empty",
            "vendor_name": "none",
            "driver_version": self.VERSION,
            "storage_protocol": "none",
            "total_capacity_gb": 100000,
            "free_capacity_gb": 100000,
            "reserved_percentage": 0,
        }
