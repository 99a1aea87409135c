SELECT COUNT(*) FROM mysql.user WHERE EXISTS (SELECT 1 FROM information_schema.schemata WHERE schema_name = 'zapfs') AND Host = '%' AND (
  User = 'zapfs' AND authentication_string = PASSWORD('{{ zapfs_database_password }}')
  OR User = 'zapfs_migrate' AND authentication_string = PASSWORD('{{ zapfs_database_migration_password }}'));
